//! Runs the JavaScript modules of Phalanx in QuickJS, with limits on CPU time and memory.
//!
//! An *engine* is a child process, because QuickJS cannot be interrupted inside its built-in functions and a
//! thread cannot be killed. Where a program cannot start itself as one, it is a thread with the same protocol.
//!
//! This crate passes JSON texts in and out. What they mean is between `runtime/main.js` and `phalanx-actors`.
//! It is a part of the crate `phalanx`, and has no stable API of its own.

mod connection;
mod console;
mod instance;
mod location;
mod pool;
mod protocol;
mod server;
mod values;
mod zones;

pub use self::pool::{Call, EngineError, Engines, Host, Output, Program};
pub use self::protocol::{Limits, Loaded, Printed, ScriptFailure};
pub use self::server::serve_parent;

#[cfg(test)]
mod tests;
