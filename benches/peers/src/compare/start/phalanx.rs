//! Starts one Phalanx node or a cluster, and sets up the token, backup, database and module that the variant asks for.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::postgres;
use crate::compare::process::{Process, free_addresses, output_of};
use crate::compare::running::Running;
use crate::compare::variant::{ModuleState, Variant};
use crate::compare::{Args, CompareError};

const ACCOUNT_MODULE: &str = include_str!("../../../../../modules/examples/account.js");
/// JavaScript that adds 200 objects of 60 bytes to the initial state of the benchmark module's `aggregate`.
const LARGE_STATE: &str = "aggregate.initial.payees = Array.from({ length: 200 }, \
    (_, id) => ({ id, name: `Payee number ${id}`, limit_cents: 100000 + id }));\n";

/// Starts a variant's dependencies, then its nodes.
pub(super) async fn start(
    args: &Args,
    variant: &Variant,
    path: &Path,
    running: &mut Running,
) -> Result<(), CompareError> {
    let mut variant = variant.clone();
    if variant.features.token {
        let policy = path.join("policy.toml");
        running.token = Some(new_token(args, &policy).await?);
        variant.set_default("auth.policy_file", &policy.to_string_lossy(), Vec::new());
    }
    if variant.features.backup {
        let directory = path.join("backup");
        std::fs::create_dir(&directory).map_err(CompareError::system("make a directory"))?;
        let url = format!("file://{}", directory.display());
        variant.set_default("backup.url", &url, Vec::new());
        // With the default of 10 s, most backup work would spill into the next variant's measurement.
        variant.set_default("backup.interval_s", "1", Vec::new());
    }
    if variant.features.postgres {
        let port = Box::pin(postgres::start_database(path, 0, running)).await?;
        let url = format!("postgres://postgres@127.0.0.1:{port}/postgres?sslmode=disable");
        variant.set_default("projections.store", &url, Vec::new());
    }
    if let Some(count) = variant.query_nodes.filter(|&count| count < variant.nodes) {
        let others = (count + 1..=variant.nodes).collect();
        variant.set_default("node.roles", "command,gateway", others);
    }
    if variant.hot && variant.depth.is_some() {
        // 64 batches of 40 exceed the default of 1,024, beyond which the node answers 503. This is the shard's limit.
        variant.set_default("actors.max_in_flight_per_aggregate", "4096", Vec::new());
    }
    let module = module_file(args, &variant, path)?;
    let samples = module.is_none().to_string();
    variant.set_default("modules.samples", &samples, Vec::new());
    // TypeScript runs as in a new project.
    let shards = variant.features.typescript.map_or("8", |_| "1");
    variant.set_default("cluster.shards", shards, Vec::new());
    if variant.nodes == 1 {
        start_one(args, &variant, path, running)?;
    } else {
        start_cluster(args, &variant, path, running)?;
    }
    match module {
        Some(file) => deploy(args, &file, running).await,
        None => Ok(()),
    }
}

/// The source of the variant's module, if it has one.
fn module_file(
    args: &Args,
    variant: &Variant,
    path: &Path,
) -> Result<Option<PathBuf>, CompareError> {
    let features = variant.features;
    if features.typescript.is_some() {
        return Ok(Some(args.sdk.join("bench/bank.ts")));
    }
    let source = match features.module {
        None => return Ok(None),
        Some(ModuleState::Small) => ACCOUNT_MODULE.to_owned(),
        Some(ModuleState::Large) => format!("{ACCOUNT_MODULE}{LARGE_STATE}"),
    };
    let file = path.join("account.js");
    std::fs::write(&file, source).map_err(CompareError::system("write a module"))?;
    Ok(Some(file))
}

async fn deploy(args: &Args, file: &Path, running: &mut Running) -> Result<(), CompareError> {
    running.ready().await?;
    let mut command = tokio::process::Command::new(&args.phalanx);
    command.arg("deploy").arg(file);
    command.env("PHALANX_URL", format!("http://{}", running.addresses[0]));
    if let Some(token) = &running.token {
        command.env("PHALANX_TOKEN", token);
        command.env_remove("PHALANX_TOKEN_FILE");
    }
    output_of("phalanx deploy", &mut command).await.map(drop)
}

/// The data directory of the node at this index.
pub(in crate::compare) fn data_dir(path: &Path, at: usize) -> PathBuf {
    path.join(format!("data-{}", at + 1))
}

/// Writes a policy file, and returns an admin token.
async fn new_token(args: &Args, policy: &Path) -> Result<String, CompareError> {
    std::fs::write(policy, "[roles.admin]\nallow = [\"*\"]\n")
        .map_err(CompareError::system("write a policy"))?;
    let mut command = tokio::process::Command::new(&args.phalanx);
    command.args(["token", "new", "--name", "compare", "--role", "admin"]);
    command.arg("--policy").arg(policy);
    let token = output_of("phalanx token new", &mut command).await?;
    Ok(token.trim().to_owned())
}

/// Starts one node with the shipped settings.
fn start_one(
    args: &Args,
    variant: &Variant,
    path: &Path,
    running: &mut Running,
) -> Result<(), CompareError> {
    let [address, cluster] = free_addresses()?;
    let mut command = serve(args, variant, 1, &args.config);
    command
        .env("PHALANX__NODE__DATA_DIR", data_dir(path, 0))
        .env("PHALANX__HTTP__LISTEN", address.to_string())
        .env("PHALANX__CLUSTER__LISTEN", cluster.to_string());
    let process = Process::start("phalanx", &mut command, path, Signal::TERM)?;
    running.processes.push(process);
    running.addresses.push(address);
    Ok(())
}

/// Starts a cluster with default settings, except for each node's id, data directory and addresses, and the variant's
/// changes.
fn start_cluster(
    args: &Args,
    variant: &Variant,
    path: &Path,
    running: &mut Running,
) -> Result<(), CompareError> {
    for _ in 0..variant.nodes {
        let [client, member] = free_addresses()?;
        running.addresses.push(client);
        running.members.push(member);
    }
    for (at, client) in running.addresses.iter().enumerate() {
        let name = format!("phalanx-{}", at + 1);
        let file = path.join(format!("{name}.toml"));
        let settings = settings(at, path, *client, &running.members);
        std::fs::write(&file, settings).map_err(CompareError::system("write settings"))?;
        let mut command = serve(args, variant, at + 1, &file);
        let process = Process::start(&name, &mut command, path, Signal::TERM)?;
        running.processes.push(process);
    }
    Ok(())
}

fn serve(args: &Args, variant: &Variant, node: usize, config: &Path) -> Command {
    let mut command = Command::new(variant.binary.as_ref().unwrap_or(&args.phalanx));
    command.arg("serve").arg("--config").arg(config);
    command.envs(variant.environment(node));
    command
}

/// Returns one node's settings file. Settings that it omits keep their defaults.
fn settings(at: usize, path: &Path, client: SocketAddr, members: &[SocketAddr]) -> String {
    let data_dir = data_dir(path, at);
    let mut text = format!("[node]\nid = {}\ndata_dir = {:?}\n", at + 1, data_dir);
    text += &format!("[http]\nlisten = \"{client}\"\n[cluster]\n");
    for (place, member) in members.iter().enumerate() {
        if place == at {
            text += &format!("listen = \"{member}\"\n");
        }
    }
    for (place, member) in members.iter().enumerate() {
        if place != at {
            let id = place + 1;
            text += &format!("[[cluster.peers]]\nid = {id}\naddress = \"{member}\"\n");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_knows_itself_and_the_two_others() {
        let address = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let members = [address(11), address(12), address(13)];
        let text = settings(1, Path::new("/x"), address(8), &members);
        let expected = "[node]\nid = 2\ndata_dir = \"/x/data-2\"\n\
             [http]\nlisten = \"127.0.0.1:8\"\n\
             [cluster]\nlisten = \"127.0.0.1:12\"\n\
             [[cluster.peers]]\nid = 1\naddress = \"127.0.0.1:11\"\n\
             [[cluster.peers]]\nid = 3\naddress = \"127.0.0.1:13\"\n";
        assert_eq!(text, expected);
    }
}
