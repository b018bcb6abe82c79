//! Tells from the beginning of a program's file what it needs to run, and why the kernel doesn't execute it.
//!
//! Mill looks at the image's files before it makes a container. `mill-init` looks once the kernel has refused, which
//! covers programs in volumes and programs that are executed later.

use crate::format::{InitFailure, Kind};

/// Bytes to read from the beginning of a file: enough for a binary's program headers and the name of its loader, as
/// linkers place them.
pub const HEAD_BYTES: u64 = 8 << 10;

/// The kernel reads this much of a script to find its interpreter (linux/binfmts.h, `BINPRM_BUF_SIZE`).
const SCRIPT_HEAD_BYTES: usize = 256;

/// Beginning of a binary (elf(5)).
const ELF: &[u8] = b"\x7fELF";

/// `e_machine` of this program's own kind of machine.
const HERE: u64 = if cfg!(target_arch = "aarch64") { 183 } else { 62 };

/// Capabilities by number (linux/capability.h).
pub const CAPABILITIES: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// Returns the program that the kernel starts to run this one: a script's interpreter or a binary's loader. A relative
/// path starts at the current directory, which is rare enough to leave alone.
///
/// # Errors
/// The first line of a script ends in a carriage return, which the kernel takes for a part of the interpreter's name.
pub fn interpreter(head: &[u8]) -> Result<Option<String>, InitFailure> {
    let Some(line) = script_line(head) else { return Ok(loader(head)) };
    if let Some(line) = line.strip_suffix(b"\r") {
        let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        // `env` takes it for a part of the name as well. Other interpreters may ignore it behind an option.
        if words.next().is_some_and(|name| name.ends_with(b"/env")) || words.next().is_none() {
            let said = "its first line ends in a carriage return (Windows line endings)".to_owned();
            return Err(InitFailure { kind: Kind::CarriageReturn, said });
        }
    }
    let words = std::str::from_utf8(line).unwrap_or_default();
    Ok(words.split_whitespace().next().filter(|word| word.starts_with('/')).map(str::to_owned))
}

/// The failure of a program whose interpreter or loader is missing.
pub fn lacks(interpreter: &str) -> InitFailure {
    InitFailure { kind: Kind::Interpreter, said: format!("it needs `{interpreter}`, which the image lacks") }
}

/// The failure of a program whose file has `permitted` capabilities in a container that has `granted` ones (masks by
/// number). `None` if the container has all of them.
pub fn lacks_capabilities(permitted: u64, granted: u64) -> Option<InitFailure> {
    let missing = permitted & !granted;
    let names = CAPABILITIES.iter().enumerate().filter(|(number, _)| missing >> number & 1 == 1);
    let names: Vec<&str> = names.map(|(_, name)| name.trim_start_matches("CAP_")).collect();
    let what = match names.as_slice() {
        [] => return None,
        [name] => format!("the capability {name}"),
        names => format!("the capabilities {}", names.join(", ")),
    };
    Some(InitFailure { kind: Kind::Capability, said: format!("it needs {what}, which the container lacks") })
}

/// The failure of a file that the kernel doesn't recognize as a program.
pub fn unrecognized(head: &[u8]) -> InitFailure {
    let (kind, said) = match machine(head) {
        Some(HERE) => (Kind::Machine, "it is a damaged binary".to_owned()),
        Some(other) => {
            (Kind::Machine, format!("it is made for {}, and this machine is {}", name(other), name(HERE)))
        }
        None if head.is_empty() => (Kind::Machine, "it is an empty file".to_owned()),
        None if head.contains(&0) => (Kind::Machine, "it isn't a Linux executable".to_owned()),
        None => (Kind::NoInterpreter, "it is a script whose first line doesn't begin with `#!`".to_owned()),
    };
    InitFailure { kind, said }
}

/// `#!/bin/sh -e` → `/bin/sh -e`
fn script_line(head: &[u8]) -> Option<&[u8]> {
    let head = head.get(..head.len().min(SCRIPT_HEAD_BYTES))?;
    head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()
}

/// The loader that a dynamically linked binary of this machine asks for: `PT_INTERP` of a little-endian 64-bit file.
/// The kernel may have an emulator for other binaries, and knows where their loaders are.
fn loader(head: &[u8]) -> Option<String> {
    const PT_INTERP: u64 = 3;
    if !head.starts_with(b"\x7fELF\x02\x01") || machine(head) != Some(HERE) {
        return None;
    }
    let table = number(head, 32, 8)?;
    let (entry_bytes, entries) = (number(head, 54, 2)?, number(head, 56, 2)?);
    for index in 0..entries {
        let entry = table.checked_add(index.checked_mul(entry_bytes)?)?;
        let entry = usize::try_from(entry).ok()?;
        if number(head, entry, 4)? == PT_INTERP {
            let offset = usize::try_from(number(head, entry.checked_add(8)?, 8)?).ok()?;
            let size = usize::try_from(number(head, entry.checked_add(32)?, 8)?).ok()?;
            let name = head.get(offset..offset.checked_add(size)?)?;
            let name = name.split(|byte| *byte == 0).next()?;
            return std::str::from_utf8(name).ok().map(str::to_owned);
        }
    }
    None
}

/// `e_machine` of a binary.
fn machine(head: &[u8]) -> Option<u64> {
    const BIG_ENDIAN: u8 = 2;
    let machine = head.starts_with(ELF).then(|| number(head, 18, 2))??;
    Some(if head.get(5) == Some(&BIG_ENDIAN) { machine >> 8 | (machine & 0xff) << 8 } else { machine })
}

/// A kind of machine as images name it.
fn name(machine: u64) -> String {
    match machine {
        3 => "386",
        21 => "ppc64le",
        22 => "s390x",
        40 => "arm",
        62 => "amd64",
        183 => "arm64",
        243 => "riscv64",
        other => return format!("another architecture ({other})"),
    }
    .to_owned()
}

fn number(bytes: &[u8], offset: usize, size: usize) -> Option<u64> {
    let field = bytes.get(offset..offset.checked_add(size)?)?;
    Some(field.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}
