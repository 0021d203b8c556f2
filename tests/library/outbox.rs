//! An application's own publications.

mod publications;

use std::time::Duration;

const SOON: Duration = Duration::from_secs(90);
