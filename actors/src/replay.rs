//! Folding stored streams into states, and the ports through which streams are read and written.

pub(crate) mod compare;
pub mod fold;
pub mod history;
pub mod import;
pub mod ports;
pub mod verify;
