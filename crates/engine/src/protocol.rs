//! The messages between a node and its engines. Both are the same binary, so the protocol is unversioned.

use std::borrow::Cow;
use std::io::{self, Read, Write};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// An engine exits with this code when a call exceeds its CPU limit and cannot be interrupted.
pub(crate) const EXIT_CPU_LIMIT: i32 = 70;

/// The CPU limit is multiplied by this factor for loading a module, and for each event of a replay.
const LONG_CALL_FACTOR: u32 = 10;

/// Error messages and console lines are truncated to this length, since one may quote a whole state.
pub(crate) const MAX_MESSAGE_CHARS: usize = 1000;

/// The runtime of new source. Must match `runtime/version.js`.
pub const RUNTIME: u8 = 2;

/// The rules under which a version of a module runs.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Dialect {
    /// The module names this itself.
    pub(crate) api: u8,
    /// The runtime that was the newest when the version was deployed.
    pub(crate) runtime: u8,
}

/// A module's resource limits.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Limits {
    /// The CPU time of one call.
    pub cpu: Duration,
    /// The heap of one module in one engine.
    pub heap_bytes: usize,
    /// The weight beyond which no command may enlarge a state.
    pub max_state_bytes: usize,
    /// Prints `console.log` and stack traces, and repeats every command.
    pub is_development: bool,
}

impl Limits {
    pub(crate) fn cpu_of(&self, is_long: bool) -> Duration {
        self.cpu * if is_long { LONG_CALL_FACTOR } else { 1 }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request<'a> {
    Load {
        id: u64,
        name: Cow<'a, str>,
        source: Cow<'a, str>,
        limits: Limits,
        /// `None` for the first runtime, with an `api` that the engine must detect.
        dialect: Option<Dialect>,
    },
    Call {
        id: u64,
        input: Cow<'a, str>,
        is_long: bool,
        is_command: bool,
        /// Whether to repeat a command in a fresh instance even if it is not in the sample.
        repeats_all: bool,
    },
    /// Several commands, or several folds. The limits apply to each one separately, as if it were a `Call`.
    Batch {
        id: u64,
        inputs: Cow<'a, [String]>,
        is_folds: bool,
        repeats_all: bool,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Loaded(Loaded),
    Output(String, Vec<Printed>),
    NotLoaded,
    Failed(ScriptFailure),
    /// The replies in request order. If the engine stopped early, the last ones are missing.
    Batch(Vec<Reply>),
}

/// A module that has been evaluated.
#[derive(Debug, Serialize, Deserialize)]
pub struct Loaded {
    /// Its description, as JSON.
    pub manifest: String,
    /// The `api` that it declares.
    pub api: u8,
    /// The CPU time that loading took.
    pub cpu: Duration,
    /// The heap in use after loading.
    pub heap_bytes: u64,
}

/// One use of `console`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Printed {
    /// `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// `file:line` in the source.
    pub location: String,
    /// The formatted arguments, truncated.
    pub text: String,
}

/// The kind of a [`ScriptFailure`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Code,
    CpuTime,
    Heap,
    /// The call has another result in a fresh instance.
    Difference,
}

/// A module's code has thrown, exceeded a limit or broken its contract.
#[derive(Debug, Clone, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct ScriptFailure {
    /// `file:line: what happened`, without the line if that is unknown.
    pub detail: String,
    /// For a fold, the failing event's index.
    pub step: usize,
    /// If loading failed, the `api` that was tried.
    pub api: Option<u8>,
    /// What the call had printed.
    pub printed: Vec<Printed>,
    pub(crate) cause: Cause,
}

impl ScriptFailure {
    pub(crate) fn new(detail: String) -> Self {
        Self {
            detail,
            step: 0,
            api: None,
            printed: Vec::new(),
            cause: Cause::Code,
        }
    }
}

/// Writes a length-prefixed message in one system call.
pub(crate) fn write(mut out: impl Write, message: &impl Serialize) -> io::Result<()> {
    let mut frame = Vec::with_capacity(1024);
    frame.extend_from_slice(&[0; 4]);
    bincode::serde::encode_into_std_write(message, &mut frame, bincode::config::standard())
        .map_err(io::Error::other)?;
    let length = u32::try_from(frame.len() - 4).map_err(io::Error::other)?;
    frame[..4].copy_from_slice(&length.to_le_bytes());
    out.write_all(&frame)
}

pub(crate) fn read<T: DeserializeOwned>(mut input: impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    input.read_exact(&mut frame)?;
    let decoded = bincode::serde::decode_from_slice(&frame, bincode::config::standard());
    Ok(decoded.map_err(io::Error::other)?.0)
}
