//! HTTP itself: framing, errors, limits, slow clients and shutdown.

mod edges;
mod errors;
mod garbage;
mod overload;
mod shutdown;
