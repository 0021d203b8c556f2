//! Checks the declarations, and the settings files of the repository.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::declaration::{Key, Setting as _, Type, join};
use super::schema::{self, variable_of};
use super::*;

fn shipped() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../config/node.toml")
}

/// The keys that the shipped file sets, for a node in the checkout.
const SET_FOR_THE_CHECKOUT: [&str; 2] = ["modules.samples", "node.data_dir"];

/// The shipped file with its commented keys set.
fn with_every_key() -> String {
    sample_file()
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(code) if !code.is_empty() && !code.starts_with(' ') => format!("{code}\n"),
            _ => format!("{line}\n"),
        })
        .collect()
}

/// Every key that holds a number, with a name or an index wherever the user chooses one.
pub(super) fn numbers(path: &str, holds: Type) -> Vec<(String, &'static Key)> {
    let of_key = |key: &'static Key| match key.holds {
        Type::Number => vec![(join(path, key.name), key)],
        holds => numbers(&join(path, key.name), holds),
    };
    match holds {
        Type::Section(section) => section.keys.iter().flat_map(of_key).collect(),
        Type::Named(item) => numbers(&join(path, "some"), *item),
        Type::List(item) => numbers(&format!("{path}[0]"), *item),
        _ => Vec::new(),
    }
}

fn load_text(text: &str) -> LoadedSettings {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    Settings::load_with(Some(&file), []).unwrap()
}

#[test]
fn the_shipped_file_is_up_to_date() {
    let is_current = std::fs::read_to_string(shipped()).unwrap() == sample_file();

    assert!(
        is_current,
        "config/node.toml is out of date: run `make reference`"
    );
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
fn every_example_in_the_shipped_file_works() {
    let sample = sample_file();
    let blocks = sample.split("\n\n").filter(|it| it.starts_with("# ["));
    let examples = blocks
        .filter(|block| cfg!(feature = "kafka") || !block.contains("kind = \"kafka\""))
        .flat_map(str::lines)
        .filter_map(|line| line.strip_prefix("#     "));
    let mut lines = vec!["[auth]", "policy_file = 'policy.toml'"];
    lines.extend(examples);

    let settings = load_text(&lines.join("\n")).settings;

    let ids: Vec<u64> = settings.cluster.peers.iter().map(|peer| peer.id).collect();
    assert_eq!(ids, [2, 3]);
    assert_eq!(settings.sinks.len(), 1);
}

#[test]
fn every_number_has_a_range() {
    for (path, key) in numbers("", Settings::TYPE) {
        let range = key.range.clone();
        let range = range.unwrap_or_else(|| panic!("{path} needs #[key(range = ...)]"));
        assert!(key.fallback.is_none_or(|it| range.contains(&it)), "{path}");
    }
}

#[test]
fn a_path_starts_at_the_file_in_every_kind_of_section() {
    let settings = load_text(
        "[auth]\npolicy_file = 'a'\n[[auth.issuers]]\nurl = 'i'\naudience = 'p'\njwks_file = 'b'\n\
         [inboxes.i]\nsecret_files = ['c', 'd']\n[endpoints.e]\nurl = 'http://localhost'\nca_file = 'e'\n",
    )
    .settings;

    let directory = settings.node.data_dir.ancestors().nth(2).unwrap();
    assert!(directory.is_absolute());
    assert_eq!(settings.auth.policy_file, directory.join("a"));
    assert_eq!(settings.auth.issuers[0].jwks_file, directory.join("b"));
    assert_eq!(settings.inboxes["i"].secret_files[1], directory.join("d"));
    assert_eq!(settings.endpoints["e"].ca_file, Some(directory.join("e")));
    assert_eq!(settings.backup.ca_file, Path::new(""));
}

#[test]
fn every_key_has_its_own_variable() {
    let keys = schema::keys();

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
