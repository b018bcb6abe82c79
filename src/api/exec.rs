//! Defines the messages of `GET /v1/exec/{name}`: a program run inside a container, over a WebSocket.
//!
//! Text messages are JSON: [`ExecAsk`] from the client, [`ExecTold`] from the server. Binary messages carry stream
//! data: the first byte names the stream ([`INPUT`], [`OUTPUT`], [`ERRORS`]), the rest is its data. The client begins
//! with [`ExecAsk::Begin`]. The last message is [`ExecTold::Ended`] or [`ExecTold::Failed`]. A connection that ends
//! without one was cut. If the client disconnects, the program is ended.
//!
//! # Why
//! - **A WebSocket**, not a stream of HTTP/2: common proxies pass it on, it works over the local socket's HTTP/1.1,
//!   and browsers support it. Many proxies hold up a request body that continues while the answer arrives.
//! - **Windows.** Neither side sends more than [`EXEC_WINDOW_BYTES`] of stream data that the other hasn't confirmed
//!   as read (`read` messages). So a side that waits for a slow reader still receives all other messages, and can
//!   distinguish a slow peer from a lost one.
//!
//! [`EXEC_WINDOW_BYTES`]: mill_model::limits::EXEC_WINDOW_BYTES

use std::collections::BTreeMap;

use mill_model::AllocId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::endpoint::{Effect, Endpoint, Messages};
use crate::error::{ApiError, Code};

pub const OPEN: Endpoint<String, (), Messages<ExecAsk, ExecTold>> =
    Endpoint::get("/v1/exec/{name}", "Run a command in a container, over a WebSocket")
        .access(Access::Deploy)
        .effect(Effect::Write)
        .refusals(&[Code::Ambiguous])
        .details(
            "Text messages are JSON. Binary messages carry stream data: the first byte is 0 for stdin, 1 for \
         stdout and 2 for stderr. Each side limits its sending by the other side's read acknowledgements.",
        );

pub const DEBUG: Endpoint<String, (), Messages<ExecAsk, ExecTold>> = Endpoint::get("/v1/debug/{name}", "Run a command in a container with the node's debugging tools, over a WebSocket").access(Access::Deploy).effect(Effect::Write).details("Like `/v1/exec/{name}`, with the node's busybox at the end of `PATH`. For a service, any replica is used.");
pub const FORWARD: Endpoint<String, ForwardQuery, Messages<ExecAsk, ExecTold>> =
    Endpoint::get("/v1/forward/{name}", "Connect to a container's TCP port, over a WebSocket")
        .access(Access::Deploy)
        .effect(Effect::Write)
        .details(
            "Like `/v1/exec/{name}` without `begin`: input goes to the port, and output comes from it. For a \
         service, a healthy replica is used.",
        );

/// The port to connect to.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ForwardQuery {
    /// The number at which the program listens.
    pub port: u16,
}

/// The WebSocket's subprotocol.
pub const PROTOCOL: &str = "mill.exec.v1";

pub const INPUT: u8 = 0;
/// Stream of the program's standard output, and with a terminal also of its standard error.
pub const OUTPUT: u8 = 1;
/// Stream of the program's standard error.
pub const ERRORS: u8 = 2;

/// Message from the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ExecAsk {
    /// First of all: what to run.
    Begin {
        /// The program, a path or a name to be found in the image's `PATH`, and its arguments.
        command: Vec<String>,
        /// With a terminal of this size; absent: with pipes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        terminal: Option<TerminalSize>,
    },
    /// In place of `begin`: what to run, with other settings than the container's. Nodes of earlier versions refuse it.
    BeginWith {
        /// The program and its arguments.
        command: Vec<String>,
        /// With a terminal of this size; absent: with pipes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        terminal: Option<TerminalSize>,
        /// `user` or `user:group`, by name or number.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>,
        /// Environment variables, over the container's.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        env: BTreeMap<String, String>,
        /// Absolute path of its working directory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        workdir: Option<String>,
    },
    /// Let the program run on without this client, and discard its output. The answer is `ended` with the code 0.
    Detach,
    /// So much more of the output was read.
    Read {
        /// Bytes, of both streams.
        bytes: usize,
    },
    /// The terminal has another size.
    Resize(TerminalSize),
    /// Send the program a signal.
    Signal {
        /// Its name: `SIGINT`.
        name: String,
    },
    /// There is no more input.
    CloseInput,
}

/// The size of a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TerminalSize {
    /// Characters in a line.
    pub columns: u16,
    /// Number of lines.
    pub rows: u16,
}

/// Message from the server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ExecTold {
    /// The program runs.
    Began {
        /// In which alloc.
        alloc: AllocId,
    },
    /// So much more of the input was taken.
    Read {
        /// Number of bytes read.
        bytes: usize,
    },
    /// It has ended, and all that it wrote was sent.
    Ended {
        /// Its exit code; 128 + n for signal n.
        code: u8,
    },
    /// It couldn't be run, or can't be followed any more.
    Failed {
        /// Reason for the failure.
        error: ApiError,
        /// Exit code as a shell would report it: 127 for no such program, 126 for one that can't be executed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code: Option<u8>,
    },
}

/// The binary message of some bytes of a stream.
pub fn message(stream: u8, bytes: &[u8]) -> Vec<u8> {
    [&[stream], bytes].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_read_back_and_are_what_the_documentation_shows() {
        let size = TerminalSize { columns: 80, rows: 24 };
        let asks = [
            (
                ExecAsk::Begin { command: vec!["sh".into()], terminal: None },
                r#"{"kind":"begin","command":["sh"]}"#,
            ),
            (ExecAsk::Resize(size), r#"{"kind":"resize","columns":80,"rows":24}"#),
            (ExecAsk::Signal { name: "SIGINT".into() }, r#"{"kind":"signal","name":"SIGINT"}"#),
            (ExecAsk::CloseInput, r#"{"kind":"close_input"}"#),
            (ExecAsk::Read { bytes: 7 }, r#"{"kind":"read","bytes":7}"#),
        ];
        for (ask, text) in asks {
            assert_eq!(serde_json::to_string(&ask).unwrap(), text);
            assert_eq!(serde_json::from_str::<ExecAsk>(text).unwrap(), ask);
        }
        let told = ExecTold::Ended { code: 137 };
        assert_eq!(serde_json::to_string(&told).unwrap(), r#"{"kind":"ended","code":137}"#);
        assert_eq!(message(OUTPUT, b"hi"), b"\x01hi");
    }
}
