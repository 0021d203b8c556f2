//! An application's own publications.

mod erasure;
mod publications;

use std::time::Duration;

const SOON: Duration = Duration::from_secs(90);
