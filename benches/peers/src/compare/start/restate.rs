//! Starts one Restate server, and the Node.js account service in `benches/peers/restate`.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::de::IgnoredAny;

use super::START_TIMEOUT;
use crate::compare::client::{Client, Request};
use crate::compare::process::{Process, free_addresses};
use crate::compare::running::Running;
use crate::compare::{Args, CompareError};

const SERVER: &str = "restate-server";
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Whether `scripts/restate install` has finished in this directory.
pub(in crate::compare) fn is_installed(directory: &Path) -> bool {
    directory.join(SERVER).is_file()
}

/// Starts Restate and the Node.js service, and registers the service.
pub(super) async fn start(
    args: &Args,
    path: &Path,
    running: &mut Running,
) -> Result<(), CompareError> {
    let [object, ingress, admin, fabric]: [SocketAddr; 4] = free_addresses()?;
    let mut node = Command::new("node");
    node.arg(args.restate.join("account.js"))
        .arg(object.port().to_string())
        .env("NODE_ENV", "production")
        .env("RESTATE_LOGGING", "WARN");
    let process = Process::start("restate-object", &mut node, path, Signal::TERM)?;
    running.processes.push(process);

    // Restate already syncs to disk before replying. Stop it from listening on all interfaces and sending telemetry.
    let mut server = Command::new(args.restate.join(SERVER));
    server
        .args(["--listen-mode", "tcp", "--bind-ip", "127.0.0.1"])
        .args(["--advertised-host", "127.0.0.1", "--log-filter", "warn"])
        .args(["--bind-port", &fabric.port().to_string()])
        .arg("--base-dir")
        .arg(path.join("data"))
        .env("RESTATE_INGRESS__BIND_ADDRESS", ingress.to_string())
        .env("RESTATE_ADMIN__BIND_ADDRESS", admin.to_string())
        .env("RESTATE_DISABLE_TELEMETRY", "true");
    let process = Process::start(SERVER, &mut server, path, Signal::TERM)?;
    running.processes.push(process);
    running.addresses.push(ingress);

    let deployment = format!(r#"{{"uri":"http://{object}"}}"#);
    until_success(running, admin, Request::post("/deployments", &deployment)).await?;
    until_success(running, ingress, Request::post("/account/probe/read", "")).await
}

async fn until_success(
    running: &mut Running,
    address: SocketAddr,
    request: Request<'_>,
) -> Result<(), CompareError> {
    let give_up = Instant::now() + START_TIMEOUT;
    loop {
        running.check_alive()?;
        match Client::new(address, None).json::<IgnoredAny>(request).await {
            Err(_) if Instant::now() < give_up => tokio::time::sleep(POLL_INTERVAL).await,
            result => return result.map(drop),
        }
    }
}
