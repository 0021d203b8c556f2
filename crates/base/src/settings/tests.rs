//! Checks that the shipped file, embedded defaults, ranges and types agree.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use figment::value::Value;

use super::rules::RANGES;
use super::schema::{Schema, collect_values, variable_of};
use super::*;

fn shipped() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/node.toml")
}

/// The keys that the shipped file sets, for a node in the checkout.
const SET_FOR_THE_CHECKOUT: [&str; 2] = ["modules.samples", "node.data_dir"];

/// The shipped file with its commented keys set, and without its example of peers.
fn with_every_key() -> String {
    let text = std::fs::read_to_string(shipped()).unwrap();
    let blocks = text.split("\n\n").filter(|block| !block.contains("\n#[["));
    uncommented(&blocks.collect::<Vec<_>>().join("\n\n"))
}

fn uncommented(text: &str) -> String {
    text.lines()
        .map(|line| match line.strip_prefix('#') {
            Some(code) if !code.is_empty() && !code.starts_with(' ') => format!("{code}\n"),
            _ => format!("{line}\n"),
        })
        .collect()
}

fn load_text(text: &str) -> LoadedSettings {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    Settings::load_with(Some(&file), []).unwrap()
}

/// The comment above each key of the shipped file, joined to one line.
fn comments() -> Vec<(String, String)> {
    let text = with_every_key();
    let mut section = "";
    let mut comment = String::new();
    let mut found = Vec::new();
    for line in text.lines() {
        if let Some(more) = line.strip_prefix('#') {
            comment.push_str(more);
            continue;
        }
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']');
        } else if let Some((name, _)) = line.split_once(" = ") {
            found.push((format!("{section}.{name}"), std::mem::take(&mut comment)));
        }
        comment.clear();
    }
    found
}

#[test]
fn the_shipped_file_lists_the_embedded_defaults() {
    let values = |loaded: LoadedSettings| -> Vec<String> {
        let entries = loaded.entries().into_iter();
        entries
            .filter(|entry| !SET_FOR_THE_CHECKOUT.contains(&entry.key.as_str()))
            .map(|entry| format!("{} = {}", entry.key, entry.toml()))
            .collect()
    };

    assert_eq!(values(load_text(&with_every_key())), values(load_text("")));
}

#[test]
fn the_embedded_defaults_keep_every_rule() {
    Settings::default().validate().unwrap();
}

#[test]
fn the_shipped_file_sets_only_what_the_checkout_needs() {
    let loaded = Settings::load_with(Some(&shipped()), []).unwrap();

    let set: Vec<String> = loaded
        .entries()
        .into_iter()
        .filter(|entry| entry.origin != Origin::Default)
        .map(|entry| entry.key)
        .collect();
    assert_eq!(set, SET_FOR_THE_CHECKOUT);
}

#[test]
fn the_shipped_file_explains_every_key_with_its_default_and_its_range() {
    let schema = Schema::new().unwrap();
    let comments = comments();
    let explained: BTreeSet<&str> = comments.iter().map(|(key, _)| key.as_str()).collect();
    let mut known: BTreeSet<String> = schema.keys().into_iter().collect();
    assert!(known.remove("cluster.peers"));
    assert!(known.remove("auth.issuers"));
    assert_eq!(explained, known.iter().map(String::as_str).collect());

    for (key, comment) in &comments {
        let default = schema.default_text(key).unwrap();
        assert!(
            comment.contains(&format!("Default {default}")),
            "{key}: {comment}"
        );
        if let Some((_, least, most)) = RANGES.iter().find(|(known, _, _)| known == key) {
            assert!(
                comment.contains(&format!("range {least} to {most}")),
                "{key}: {comment}"
            );
        }
    }
}

#[test]
fn the_peers_shown_in_the_shipped_file_work_when_uncommented() {
    let text = std::fs::read_to_string(shipped()).unwrap();

    let settings = load_text(&uncommented(&text)).settings;

    let ids: Vec<u64> = settings.cluster.peers.iter().map(|peer| peer.id).collect();
    assert_eq!(ids, [2, 3]);
}

#[test]
fn every_whole_number_has_a_range_that_holds_its_default() {
    let schema = Schema::new().unwrap();
    let mut numbers = Vec::new();
    collect_values(&schema.defaults, "", &mut |key, value| {
        if matches!(value, Value::Num(..)) {
            numbers.push((
                key,
                value
                    .to_i128()
                    .or(value.to_u128().map(|n| n as i128))
                    .unwrap(),
            ));
        }
    });

    let keys: BTreeSet<&str> = numbers.iter().map(|(key, _)| key.as_str()).collect();
    assert_eq!(keys, RANGES.iter().map(|(key, _, _)| *key).collect());
    for (key, default) in &numbers {
        let (_, least, most) = RANGES.iter().find(|(known, _, _)| known == key).unwrap();
        assert!((least..=most).contains(&default), "{key}");
    }
}

#[test]
fn every_key_has_its_own_variable() {
    let keys = Schema::new().unwrap().keys();

    let variables: BTreeSet<String> = keys.iter().map(|key| variable_of(key)).collect();

    assert_eq!(variables.len(), keys.len());
    assert!(variables.contains("PHALANX__ACTORS__MAX_IN_FLIGHT_PER_SHARD"));
}

#[test]
fn a_node_advertises_its_listener_unless_it_is_told_otherwise() {
    let cluster = ClusterSettings::default();

    assert_eq!(cluster.advertised_address(), "127.0.0.1:7080");
}

/// The three files of a loopback cluster.
fn members() -> Vec<Settings> {
    let load = |id| {
        let file = shipped().with_file_name(format!("node-{id}.toml"));
        Settings::load_with(Some(&file), []).unwrap().settings
    };
    (1..=3).map(load).collect()
}

#[test]
fn the_files_of_a_loopback_cluster_describe_one_cluster() {
    let members = members();
    for (id, own) in (1..).zip(&members) {
        assert_eq!(own.node.id, id);
        let mut addresses: Vec<(u64, String)> = own
            .cluster
            .peers
            .iter()
            .map(|peer| (peer.id, peer.address.clone()))
            .collect();
        addresses.push((id, own.cluster.advertised_address()));
        addresses.sort();
        let expected: Vec<(u64, String)> = members
            .iter()
            .map(|member| (member.node.id, member.cluster.advertised_address()))
            .collect();
        assert_eq!(addresses, expected);
    }
}

#[test]
fn the_files_of_a_loopback_cluster_differ_from_the_defaults_where_they_must_only() {
    for mut own in members() {
        let defaults = Settings::default();
        own.node.id = defaults.node.id;
        own.node.data_dir = defaults.node.data_dir.clone();
        own.http.listen = defaults.http.listen;
        own.cluster.listen = defaults.cluster.listen;
        own.cluster.shards = defaults.cluster.shards;
        own.modules.samples = defaults.modules.samples;
        own.cluster.peers.clear();
        assert_eq!(own, defaults);
    }
}

#[test]
fn a_boundary_lists_visible_types_that_no_other_has() {
    let load = |second: &str| {
        let variables = [("A", "course,student"), ("B", second)].map(|(name, types)| {
            (
                format!("PHALANX__CLUSTER__BOUNDARIES__{name}").into(),
                types.into(),
            )
        });
        Settings::load_with(None, variables)
    };
    assert_eq!(
        load("room").unwrap().settings.cluster.boundaries["a"].len(),
        2
    );
    for (types, words) in [
        ("course", "already in the boundary `a`"),
        ("_members", "not starting with _"),
        ("[]", "at least one"),
    ] {
        let error = load(types).unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_standby_has_the_rules_of_a_backup_under_its_own_keys() {
    let load = |key: &str, value: &str| {
        Settings::load_with(None, [(variable_of(key).into(), value.into())])
    };
    let standby = load("standby.from", "/backups").unwrap().settings.standby;
    assert!(standby.is_on() && standby.store().url == "/backups");
    for (key, value, words) in [
        ("standby.from", "s3://bucket", "`standby.credentials_file`"),
        (
            "standby.from",
            "https://a.blob.invalid/backups",
            "`standby.credentials_file`",
        ),
        ("standby.from", "bucket", "`standby.from` must be"),
        ("standby.ca_file", "$CA", "holds a variable"),
        ("standby.name", "../a", "a letter or digit first"),
    ] {
        let error = load(key, value).unwrap_err();
        assert_eq!(error.problems()[0].key, key);
        assert!(error.to_string().contains(words), "{error}");
    }
}
