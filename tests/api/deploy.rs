//! What an operator installs: the package, and the container and monitoring files of `config/`.
//!
//! These tests provide the tools and the nodes; the checks are the scripts in `tests/deploy`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::authority::Files;
use harness::backup::{Ran, file_url};
use harness::cluster::{Cluster, SOON};
use harness::node::{NodeSetup, binary};
use harness::tools::{self, run, try_run};
use harness::{conda, fault, is_root, repository, skipped, temp_dir, wait};
use serde_json::json;

use crate::docs::history_page::has_curl_with_json;
use crate::docs::tour;

/// A command that runs in the root of the repository.
fn command(program: impl AsRef<Path>) -> Command {
    let root = repository();
    let mut command = Command::new(root.join(program));
    command.current_dir(root);
    command
}

/// A Python script of `tests/deploy`; `None` skips the test.
fn python(test: &str, script: &str) -> Option<Command> {
    let mut python = command(tools::python(test)?.join("python"));
    python.arg("-B").arg(format!("tests/deploy/{script}"));
    Some(python)
}

/// `prometheus` or `promtool`, from the `PATH` or from Debian's package; `None` skips the test.
///
/// The package is only unpacked, because installing it enables a server on every interface.
fn prometheus_tool(test: &str, program: &str) -> Option<PathBuf> {
    if let Some(found) = locate(program) {
        return Some(found);
    }
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    fs::create_dir_all(cache).unwrap();
    let lock = fs::File::create(cache.join("prometheus.lock")).unwrap();
    lock.lock().unwrap();
    let home = cache.join("prometheus");
    if !home.exists() {
        let download = temp_dir();
        let script = "apt-get download prometheus && dpkg-deb --extract prometheus_*.deb files";
        let mut shell = Command::new("sh");
        if let Err(error) = try_run(shell.args(["-c", script]).current_dir(download.path())) {
            let error = error.to_string().replace('\n', " ");
            skipped(test, &format!("no {program}: {error}"));
            return None;
        }
        fs::rename(download.path().join("files/usr/bin"), &home).unwrap();
    }
    Some(home.join(program))
}

fn locate(program: &str) -> Option<PathBuf> {
    let found = fault::run("sh", &["-c", &format!("command -v {program}")]);
    found.ok().map(PathBuf::from)
}

/// Whether these programs are there; if not, the test is skipped.
pub(crate) fn has_programs(test: &str, programs: &[&str]) -> bool {
    let missing = programs.iter().find(|program| locate(program).is_none());
    if let Some(program) = missing {
        skipped(test, &format!("no {program}"));
    }
    missing.is_none()
}

/// Whether this process may make namespaces; if not, the test is skipped.
pub(crate) fn has_namespaces(test: &str) -> bool {
    let allowed = is_root() && fault::run("unshare", &["--mount", "--net", "true"]).is_ok();
    if !allowed {
        skipped(test, "only root may make namespaces");
    }
    allowed
}

#[test]
fn the_package_installs_serves_the_tour_and_leaves_the_data_when_purged() {
    let test = "the Debian package";
    let programs = ["dpkg-shlibdeps", "adduser", "ip", "systemd-analyze"];
    if !has_namespaces(test) || !has_programs(test, &programs) {
        return;
    }
    if !has_curl_with_json() {
        return skipped(test, "no curl of 7.82 or newer");
    }
    let directory = temp_dir();
    let tour = directory.path().join("tour");
    fs::create_dir(&tour).unwrap();
    for (step, (script, shown)) in tour::steps("127.0.0.1:8080").iter().enumerate() {
        fs::write(tour.join(format!("{step:02}.sh")), script).unwrap();
        fs::write(tour.join(format!("{step:02}.shown")), shown).unwrap();
    }
    run(command("tests/deploy/package").arg(binary()).arg(&tour));
}

fn run_containers(test: &str, arguments: &[&str]) {
    if !has_namespaces(test) || !has_programs(test, &["ip", "openssl", "curl"]) {
        return;
    }
    if let Some(mut script) = python(test, "containers.py") {
        run(script.arg(binary()).args(arguments));
    }
}

#[test]
fn the_compose_file_gives_a_secured_cluster() {
    let test = "the Compose file";
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    match conda::find_or_install(cache, "docker-compose", "docker-compose") {
        Ok(compose) => run_containers(test, &["compose", &compose.to_string_lossy()]),
        Err(error) => skipped(test, &error.to_string()),
    }
}

#[test]
fn the_stateful_set_gives_a_secured_cluster_whose_members_can_be_replaced() {
    run_containers("the StatefulSet", &["kubernetes"]);
}

#[test]
fn the_manuals_steps_roll_out_restore_and_recover_in_kubernetes() {
    follow_kubernetes_guide("the steps for Kubernetes", "kubernetes_steps.py");
}

#[test]
fn the_manuals_steps_start_update_and_promote_a_standby_in_kubernetes() {
    follow_kubernetes_guide("the steps for a standby", "kubernetes_standby.py");
}

fn follow_kubernetes_guide(test: &str, script: &str) {
    if !has_namespaces(test) || !has_programs(test, &["ip", "openssl"]) {
        return;
    }
    let Some(mut script) = python(test, script) else {
        return;
    };
    script.arg(binary());
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR"));
    for (package, program) in [
        ("etcd", "etcd"),
        ("kubernetes-server", "kube-apiserver"),
        ("kubernetes-server", "kube-controller-manager"),
        ("kubernetes-client", "kubectl"),
    ] {
        match conda::find_or_install(cache, package, program) {
            Ok(path) => script.arg(path),
            Err(error) => return skipped(test, &error.to_string()),
        };
    }
    run(&mut script);
}

#[test]
fn renewing_the_secrets_keeps_the_ca_the_tokens_the_nodes_and_the_names() {
    if !has_programs("the secrets", &["openssl"]) {
        return;
    }
    let directory = temp_dir();
    let secrets = directory.path().join("my secrets");
    let make = || {
        let mut make = command("config/make-secrets");
        make.arg(&secrets).env_remove("HTTPS_NAMES");
        make
    };
    let read = |name: &str| fs::read(secrets.join(name)).unwrap();
    let kept = || ["nodes/ca.crt", "nodes/policy.toml", "admin.token"].map(read);
    let mut bad = make();
    bad.arg("../7");
    Ran::of(bad).fails(2, "a node id is a number");
    assert!(!secrets.exists());

    run(make().arg("7").env("HTTPS_NAMES", "a.example, 192.0.2.1"));
    let before = (kept(), read("nodes/node-7.crt"));
    run(&mut make());
    assert_eq!(kept(), before.0);
    assert_ne!(read("nodes/node-7.crt"), before.1);
    let verify = "verify -CAfile ca.crt -verify_hostname a.example -verify_ip 192.0.2.1 https.crt";
    run(Command::new("openssl")
        .args(verify.split(' '))
        .current_dir(secrets.join("nodes")));
    let mode = fs::metadata(&secrets).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o700);

    // A new CA would not match the certificate that nodes and clients trust.
    fs::remove_file(secrets.join("ca.key")).unwrap();
    Ran::of(make()).fails(2, "has no ca.key");
}

#[test]
fn each_alert_fires_and_stays_quiet() {
    if let Some(promtool) = prometheus_tool("the alert rules", "promtool") {
        let rules = ["check", "rules", "config/monitoring/alerts.yml"];
        run(command(&promtool).args(rules));
        run(command(&promtool).args(["test", "rules", "tests/deploy/alerts.yml"]));
    }
}

#[test]
fn alerts_and_dashboard_query_what_real_nodes_expose() {
    let test = "the dashboard";
    if !has_programs(test, &["openssl"]) {
        return;
    }
    let Some(prometheus) = prometheus_tool(test, "prometheus") else {
        return;
    };
    let Some(mut script) = python(test, "monitoring.py") else {
        return;
    };
    let directory = temp_dir();
    let secrets = directory.path().join("secrets");
    run(command("config/make-secrets").arg(&secrets));
    let file = |name: &str| secrets.join("nodes").join(name);
    // Some metrics exist only with a JWT issuer. Its key file avoids network requests.
    let keys = directory.path().join("jwks.json");
    let key = json!({"kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43)});
    fs::write(&keys, json!({"keys": [key]}).to_string()).unwrap();
    let issuer = format!(
        "[[auth.issuers]]\nurl = \"https://localhost\"\naudience = \"phalanx\"\njwks_file = {keys:?}\n"
    );
    let mut cluster = Cluster::new(directory.path());
    for (node, setup) in (1..).zip(&mut cluster.setups) {
        let files = Files {
            certificate: file(&format!("node-{node}.crt")),
            private_key: file(&format!("node-{node}.key")),
            ca: file("ca.crt"),
        };
        *setup = setup
            .clone()
            .using(&files)
            .with_config(&issuer)
            .set("HTTP__TLS__CERTIFICATE_FILE", file("https.crt").display())
            .set("HTTP__TLS__PRIVATE_KEY_FILE", file("https.key").display())
            .set("AUTH__POLICY_FILE", file("policy.toml").display())
            .set("BACKUP__URL", file_url(&directory.path().join("backup")));
    }
    for node in 1..=3 {
        cluster.start(node);
    }
    let addresses = cluster.addresses();
    script.arg(prometheus).arg(&secrets);
    run(script.args(addresses.iter().map(ToString::to_string)));
}

#[test]
fn a_node_without_a_quorum_or_disk_space_says_so_in_its_metrics() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    let becomes = |cluster: &Cluster, name: &str, value: f64| {
        wait::until(name, SOON, || {
            (cluster.node(1).metric(name) == Some(value)).then_some(())
        });
    };
    becomes(&cluster, "phalanx_ready", 1.0);
    becomes(&cluster, "phalanx_shards", 4.0);
    becomes(&cluster, "phalanx_disk_full", 0.0);
    cluster.kill(2);
    cluster.kill(3);
    becomes(&cluster, "phalanx_ready", 0.0);

    // The reserve is capped at 1 TiB, so a disk with more free space cannot appear full.
    let reserve: u64 = 1 << 40;
    let disk = rustix::fs::statvfs(directory.path()).unwrap();
    if disk.f_bavail * disk.f_frsize >= reserve {
        return skipped("the metric of a full disk", "over 1 TiB is free");
    }
    let alone = NodeSetup::new(directory.path()).set("JOURNAL__RESERVE_FREE_BYTES", reserve);
    let node = alone.start();
    wait::until("a full disk", SOON, || {
        (node.metric("phalanx_disk_full") == Some(1.0)).then_some(())
    });
}
