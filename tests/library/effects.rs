//! Effects and calls of an application's own aggregates, on one node and on three.

mod calls;
mod deployment;
mod digits;
mod floats;
mod parked;
mod rejected;
mod transactions;

use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const SETTLED_WITHIN: Duration = Duration::from_secs(120);
