//! Suggests remedies for failures.

use mill_model::{AllocId, Failure};

/// Describes the result of the check that made an alloc unhealthy, in words that follow "unhealthy". A node of an
/// earlier version doesn't report the result.
pub fn ailment(failure: Option<&Failure>) -> String {
    match failure {
        Some(Failure::Unhealthy { last }) => last.clone(),
        Some(other) => other.to_string(),
        None => "its health check fails".to_owned(),
    }
}

/// Returns true for a process that the kernel killed because memory ran out.
pub const fn is_for_memory(failure: &Failure) -> bool {
    matches!(failure, Failure::OutOfMemory | Failure::NodeOutOfMemory)
}

/// Suggests how a user can fix the failure.
pub fn hint(failure: &Failure, alloc: Option<&AllocId>) -> String {
    let name = alloc.map_or("NAME", AllocId::as_str);
    let todo = match failure {
        // Another name is meant there: the secret's.
        Failure::SecretUnavailable { secret, .. } => {
            failure.advice().todo.replace("NAME", &secret.secret.to_string())
        }
        _ => failure.advice().todo.replace("NAME", name),
    };
    match failure {
        Failure::Exited { code: 126 | 127 } => {
            format!("126 and 127 are a shell's word for a command that it can't run; {todo}")
        }
        _ => todo,
    }
}
