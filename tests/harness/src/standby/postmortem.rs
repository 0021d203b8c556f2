//! Prints what is needed to understand a failed test of a standby.

use std::fs;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::http::{Client, Request};
use crate::node::NodeSetup;

const LOG_LINES: usize = 40;
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// When dropped during a panic, prints each node's `GET /v1/standby` and the end of its log, across restarts.
/// Must be dropped before the nodes and their directory.
pub struct Postmortem {
    pub(super) name: &'static str,
    pub(super) setups: Vec<NodeSetup>,
}

impl Postmortem {
    pub fn of(name: &'static str, cluster: &Cluster) -> Self {
        Self {
            name,
            setups: cluster.setups.clone(),
        }
    }
}

impl Drop for Postmortem {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for (id, setup) in (1_u64..).zip(&self.setups) {
            let mut http = Client::new(setup.address).patient_for(STATUS_TIMEOUT);
            let status = http.try_send(&Request::get("/v1/standby"));
            let status = status.map_or_else(|error| error.to_string(), |it| it.text());
            let log = fs::read(&setup.log_file).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(LOG_LINES)..].join("\n");
            let (name, address) = (self.name, setup.address);
            eprintln!(
                "--- {name}, node {id} at {address}: {}\n{end}",
                status.trim()
            );
        }
    }
}
