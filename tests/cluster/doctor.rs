//! `phalanx doctor` on the cluster of the manual, and on clusters whose members have faults.

mod health;
mod verdict;

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::backup::Ran;
use harness::cluster::{Cluster, SOON};
use harness::doctor::{assert_says, wait_findings};
use harness::node::{NodeSetup, binary};
use harness::{fault, ports, repository, skipped, temp_dir, tools, wait};
use serde_json::json;

const MANUAL: &str = include_str!("../../docs/production.md");
const SECURITY: &str = include_str!("../../docs/security.md");
const TENANTS: &str = include_str!("../../docs/security/tenants.md");

/// The first code block in `language` after a heading.
fn block<'a>(page: &'a str, heading: &str, language: &str) -> &'a str {
    let (_, section) = page
        .split_once(&format!("## {heading}\n"))
        .expect("a heading");
    let (_, rest) = section
        .split_once(&format!("```{language}\n"))
        .expect("a block");
    rest.split_once("```").expect("its end").0
}

fn write(file: impl AsRef<Path>, text: &str) {
    fs::write(file, text).expect("the file can be written");
}

fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).expect("the file can be read")
}

/// Members with the manual's secrets and settings, and its role for tenants. The harness keeps them on loopback.
fn by_the_manual(root: &Path) -> Cluster {
    tools::run(
        Command::new("sh")
            .args(["-ec", block(MANUAL, "Make the secrets", "sh")])
            .env("HOME", root)
            .current_dir(repository()),
    );
    let secrets = root.join("secrets/nodes");
    let policy =
        read(secrets.join("policy.toml")) + block(TENANTS, "One role for all tenants", "toml");
    let mut cluster = Cluster::new(root);
    let mut first = block(MANUAL, "Write the settings", "toml").replace("0.0.0.0", "127.0.0.1");
    for (node, setup) in (1..).zip(&cluster.setups) {
        first = first.replace(
            &format!("10.0.0.{node}:7080"),
            &setup.cluster_address.to_string(),
        );
    }
    assert_eq!(first.matches("address = \"127.").count(), 3, "{first}");
    for (node, zone) in (1..).zip(["a", "b", "c"]) {
        let home = root.join(format!("node-{node}"));
        let policy_file = home.join("policy.toml");
        write(&policy_file, &policy);
        let settings = first
            .replace("\nid = 1", &format!("\nid = {node}"))
            .replace("zone = \"a\"", &format!("zone = {zone:?}"))
            .replace("node-1", &format!("node-{node}"))
            .replace("/etc/phalanx/policy.toml", &policy_file.to_string_lossy())
            .replace("/etc/phalanx", &secrets.to_string_lossy())
            .replace("/mnt/backups", &root.to_string_lossy());
        write(home.join("node.toml"), &settings);
    }
    // The harness's own count would override the manual's.
    cluster.set_up(|setup| setup.set("CLUSTER__SHARDS", 1));
    cluster
}

#[test]
fn the_cluster_of_the_manual_has_no_findings_until_a_member_departs_from_it() {
    if !fault::is_there("openssl") {
        return skipped("the cluster of the manual", "openssl is not installed");
    }
    let directory = temp_dir();
    let root = directory.path();
    let mut cluster = by_the_manual(root);
    (1..=3).for_each(|node| cluster.start(node));
    let addresses = cluster.addresses();
    let run = |node: usize, arguments: &[&str]| {
        let mut command = Command::new(binary());
        command.current_dir(root).args(arguments);
        command.args(["--token-file", "secrets/admin.token"]);
        command.args(["--ca", "secrets/nodes/ca.crt"]);
        command.args(["--url", &format!("https://{}", addresses[node - 1])]);
        Ran::of(command)
    };
    let finds =
        |node: usize, codes: &[&str]| wait_findings(|| run(node, &["doctor", "--json"]), codes);
    for node in 1..=3 {
        finds(node, &[]);
    }

    let file = root.join("node-3/policy.toml");
    let policy = read(&file);
    write(&file, "pasted-secret");
    let found = finds(1, &["policy-warning"]);
    assert_says(&found[0], "an earlier one is in use");
    assert!(!json!(found).to_string().contains("pasted-secret"));

    cluster.kill(3);
    wait::until("only the dead member is unchecked", SOON, || {
        let found = finds(1, &["member-down", "unchecked"]);
        found
            .iter()
            .all(|it| it["nodes"] == json!([3]))
            .then_some(())
    });
    assert_eq!(run(3, &["doctor"]).code, Some(1));

    let hash_of_password = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";
    let weak =
        format!("[[tokens]]\nname = 'boss'\nsha256 = '{hash_of_password}'\nroles = ['admin']\n");
    // The two guides' patterns overlap.
    let policy = policy.replace(block(TENANTS, "One role for all tenants", "toml"), "");
    write(&file, &(policy + block(SECURITY, "Roles", "toml") + &weak));
    let issuer = format!(
        "[[auth.issuers]]\nurl = 'http://{}'\naudience = 'x'\n",
        ports::free_address()
    );
    cluster.setups[2] = (cluster.setups[2].clone().with_config(&issuer))
        .set("NODE__ZONE", "a")
        .variable("PHALANX_LOG__LEVEL", "info");
    cluster.start(3);
    let codes = [
        "auth-differs",
        "policy-differs",
        "policy-warning",
        "settings-warning",
        "zone-holds-quorum",
    ];
    let found = finds(1, &codes);
    assert_says(&found[0], "[1, 2] and [3]");
    assert_eq!(found[2]["nodes"], json!([3]));
    for node in [2, 3] {
        assert_eq!(finds(node, &codes), found);
    }
    for secret in ["boss", "guess", hash_of_password] {
        assert!(!json!(found).to_string().contains(secret), "{found:?}");
    }
    let status = run(2, &["cluster", "status"]).ok();
    assert!(
        status.contains("advice: zone `a` holds a quorum"),
        "{status}"
    );
}

#[test]
fn a_member_without_a_quorum_says_what_it_could_not_check() {
    let directory = temp_dir();
    let mut cluster = Cluster::new(directory.path());
    cluster.set_up(|setup| setup.set("HTTP__REQUEST_TIMEOUT_MS", 1000));
    cluster.start(1);
    let run = || Ran::asking(cluster.address(1), &["doctor", "--json"]);
    let found = wait_findings(
        run,
        &[
            "member-down",
            "no-auth",
            "no-backup",
            "quorum-lost",
            "unchecked",
        ],
    );
    for what in [
        "a member",
        "the effects",
        "the erasures",
        "the subscriptions",
    ] {
        assert!(
            json!(found)
                .to_string()
                .contains(&format!("could not check {what}")),
            "{found:?}"
        );
    }
}

#[test]
fn stores_that_are_away_are_findings_without_their_passwords() {
    let directory = temp_dir();
    let backup = directory.path().join("backup");
    let store = format!("postgres://ada:hunter2@{}/views", ports::free_address());
    let node = NodeSetup::new(directory.path())
        .set("PROJECTIONS__STORE", store)
        .set("BACKUP__URL", backup.display())
        .set("BACKUP__INTERVAL_S", 1)
        .start();
    let run = || Ran::asking(node.address, &["doctor", "--json", "--ignore=no-auth"]);
    wait::until("only the views are unchecked", SOON, || {
        let found = json!(wait_findings(run, &["unchecked"])).to_string();
        assert!(!found.contains("hunter2"), "{found}");
        (found.contains("the views") && !found.contains("the backup")).then_some(())
    });
    wait::until("a file takes the place of the backup", SOON, || {
        fs::remove_dir_all(&backup).ok();
        fs::write(&backup, "").ok()
    });
    harness::client::store(&mut node.client(), &harness::client::open("a"));
    wait_findings(run, &["backup-failing", "unchecked"]);
}

#[test]
fn more_members_than_shards_are_a_finding() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| {
        setup
            .set("CLUSTER__SHARDS", 1)
            .set("CLUSTER__REPLICATION_FACTOR", 1)
    });
    let run = || Ran::asking(cluster.address(3), &["doctor", "--json"]);
    let found = wait_findings(run, &["no-auth", "no-backup", "too-few-shards"]);
    assert_eq!(found[0]["nodes"], json!([1, 2, 3]));
}

#[test]
fn a_leader_zone_of_no_member_is_a_finding() {
    let directory = temp_dir();
    let node = NodeSetup::new(directory.path())
        .set("NODE__ZONE", "a")
        .set("CLUSTER__LEADER_ZONES", r#"["a","typo"]"#)
        .start();
    let ignored = "--ignore=no-auth,no-backup";
    let run = || Ran::asking(node.address, &["doctor", "--json", ignored]);
    let found = wait_findings(run, &["leader-zone-unknown"]);
    assert_eq!(found.len(), 1);
    assert_says(&found[0], "`typo`");
}
