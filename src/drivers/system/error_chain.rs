//! Formats an error with its causes.

use std::error::Error;
use std::fmt::Write as _;
use std::sync::Arc;

use tonic::Status;

/// Returns an error and all its sources on one line, for the details that people read.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let status = cause.downcast_ref::<Arc<Status>>().map(AsRef::as_ref).or_else(|| cause.downcast_ref());
        let cause_text = match status {
            // A status prints its code, metadata and headers as well; its message is what was said.
            Some(status) => Status::message(status).to_owned(),
            None => cause.to_string(),
        };
        if !cause_text.is_empty() && !text.ends_with(&cause_text) {
            // Writing to a string can't fail.
            let _ = write!(text, ": {cause_text}");
        }
        next = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("containerd failed to start a task")]
    struct StartError(#[source] Arc<Status>);

    #[test]
    fn a_chain_says_each_thing_once() {
        let error = StartError(Arc::new(Status::unknown("runc: no such file")));
        assert_eq!(error_chain(&error), "containerd failed to start a task: runc: no such file");
    }
}
