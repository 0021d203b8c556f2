//! Runs the JavaScript modules of Phalanx in QuickJS, with limits on CPU time and memory.
//!
//! An *engine* is a child process, because QuickJS cannot be interrupted inside its built-in functions and a
//! thread cannot be killed. A program that cannot spawn itself uses threads with the same protocol.
//!
//! This crate passes JSON in and out, which only `runtime/main.js` and `phalanx-actors` interpret.
//! It is a part of the crate `phalanx`, and has no stable API of its own.

mod budget;
mod connection;
mod console;
mod files;
mod heap;
mod instance;
mod location;
mod math;
mod pool;
mod protocol;
mod random;
mod repeats;
mod reporter;
mod server;
mod values;
mod zones;

pub use self::pool::{Call, EngineError, Engines, Host, Output, Program};
pub use self::protocol::{Limits, Loaded, Printed, RUNTIME, ScriptFailure};
pub use self::server::serve_parent;

#[cfg(test)]
mod tests;
