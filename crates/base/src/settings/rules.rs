//! Validation rules: value ranges, and constraints across keys.

mod auth;
mod backup;
mod cluster;
mod level;
mod sinks;
mod stores;
mod tls;
mod tracing;

pub use self::auth::is_protected_url;
pub use self::cluster::{LoopbackMember, is_host_port};

use std::collections::BTreeSet;
use std::fmt::Display;

use figment::value::Value;

use super::Settings;
use super::declaration::{Setting as _, Type, join};
use super::tree::to_toml;
use super::values::principal_header::principal_header;
use super::values::public_url::PublicUrl;
use super::values::roles::Role;
use super::values::store_address::StoreAddress;
use super::values::web_origin::{WebOrigin, parse_host};

/// A broken rule and the keys it is about, the most likely culprit first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(super) keys: Vec<String>,
    pub(super) rule: String,
}

impl Violation {
    pub(super) fn new(keys: &[&str], rule: String) -> Self {
        let keys = keys.iter().map(|&key| key.to_owned()).collect();
        Self { keys, rule }
    }

    /// Whether `refused` contains any of this rule's keys, or a key's enclosing list.
    pub(super) fn touches(&self, refused: &BTreeSet<String>) -> bool {
        self.keys.iter().any(|key| {
            let list = key.split('[').next().unwrap_or(key);
            refused.contains(key) || refused.contains(list)
        })
    }
}

/// Every rule that the settings break; empty when they may be used.
pub(crate) fn violations(settings: &Settings) -> Vec<Violation> {
    let mut found = Vec::new();
    // Only a non-UTF-8 path fails to serialize, and `texts` refuses that.
    if let Ok(values) = Value::serialize(settings) {
        ranges("", Settings::TYPE, &values, &mut found);
    }
    texts(settings, &mut found);
    roles(settings, &mut found);
    principal(settings, &mut found);
    public_url(settings, &mut found);
    origins_and_hosts(settings, &mut found);
    open_files(settings, &mut found);
    elections(settings, &mut found);
    messages(settings, &mut found);
    admission(settings, &mut found);
    module_states(settings, &mut found);
    backup::check(&settings.backup, &mut found);
    cluster::check(settings, &mut found);
    sinks::check(settings, &mut found);
    tls::check(settings, &mut found);
    auth::check(settings, &mut found);
    tracing::check(settings, &mut found);
    stores::check(settings, &mut found);
    backup::check_standby(&settings.standby, &mut found);
    cluster::check_boundaries(&settings.cluster.boundaries, &mut found);
    sinks::check_sources(settings, &mut found);
    sinks::check_endpoints(settings, &mut found);
    for zone in &settings.cluster.leader_zones {
        zone_name("cluster.leader_zones", zone, &mut found);
    }
    inboxes(settings, &mut found);
    stores::check_conflicts(settings, &mut found);
    found
}

fn inboxes(settings: &Settings, found: &mut Vec<Violation>) {
    for (name, inbox) in &settings.inboxes {
        let is_code = |code: &str| is_name(code, |it| !it.is_uppercase() && !it.is_whitespace());
        if let Some(code) = inbox.retryable.iter().find(|code| !is_code(code)) {
            let key = format!("inboxes.{name}.retryable");
            let rule = format!("`{key}` takes codes such as \"account-not-open\", not {code:?}");
            found.push(Violation::new(&[&key], rule));
        }
        let has_other_use = !inbox.retryable.is_empty() || !inbox.modules.is_empty();
        if inbox.secret_files.is_empty() && (inbox.signature.is_some() || !has_other_use) {
            let key = format!("inboxes.{name}.secret_files");
            let rule = format!("`{key}` must list at least one file");
            found.push(Violation::new(&[&key], rule));
        }
    }
}

/// Checks the numbers in `value`, which is that of the key `path`, against their declared ranges.
fn ranges(path: &str, holds: Type, value: &Value, found: &mut Vec<Violation>) {
    if let (Type::List(item), Some(items)) = (holds, value.as_array()) {
        for (index, value) in items.iter().enumerate() {
            ranges(&format!("{path}[{index}]"), *item, value, found);
        }
    }
    for (name, value) in value.as_dict().into_iter().flatten() {
        let Some((holds, declared)) = holds.child(name) else {
            continue;
        };
        let key = join(path, name);
        ranges(&key, holds, value, found);
        let Some(range) = declared.and_then(|key| key.range.as_ref()) else {
            continue;
        };
        let value = to_toml(value);
        if !value.as_integer().is_some_and(|it| range.contains(&it)) {
            let (least, most) = (range.start(), range.end());
            let rule = format!("`{key}` = {value} must be from {least} to {most}");
            found.push(Violation::new(&[&key], rule));
        }
    }
}

fn texts(settings: &Settings, found: &mut Vec<Violation>) {
    if settings.node.data_dir.as_os_str().is_empty() {
        found.push(Violation::new(
            &["node.data_dir"],
            "`node.data_dir` must not be empty".to_owned(),
        ));
    }
    settings.clone().visit_paths("", &mut |key, path| {
        if path.to_str().is_none() {
            found.push(Violation::new(
                &[key],
                format!("`{key}` must be valid UTF-8"),
            ));
        }
    });
    if let Err(reason) = StoreAddress::parse(&settings.projections.store.0) {
        found.push(Violation::new(
            &["projections.store"],
            format!("`projections.store` cannot be used: {reason}"),
        ));
    }
    zone_name("node.zone", &settings.node.zone, found);
    level::check(&settings.log.level, found);
}

fn zone_name(key: &str, zone: &str, found: &mut Vec<Violation>) {
    if !is_name(zone, |letter| {
        letter.is_ascii_alphanumeric() || "._-".contains(letter)
    }) {
        let rule = format!("`{key}` = {zone:?} must be 1 to 64 characters of A-Z a-z 0-9 . _ -");
        found.push(Violation::new(&[key], rule));
    }
}

/// `node.roles` must list at least one role and none twice. A node that bootstraps a cluster needs the role `command`.
fn roles(settings: &Settings, found: &mut Vec<Violation>) {
    let node = &settings.node;
    let distinct: BTreeSet<Role> = node.roles.iter().copied().collect();
    if node.roles.is_empty() || distinct.len() != node.roles.len() {
        let names = Role::ALL.map(Role::name).join(", ");
        let rule = format!("`node.roles` must name at least one of {names}, each at most once");
        found.push(Violation::new(&["node.roles"], rule));
    } else if settings.cluster.bootstrap && !node.has(Role::Command) {
        let rule = "`node.roles` without `command` needs `cluster.bootstrap` = false: a node that \
             bootstraps a cluster holds shard replicas, so a node without that role must join \
             later"
            .to_owned();
        found.push(Violation::new(&["node.roles", "cluster.bootstrap"], rule));
    }
}

fn public_url(settings: &Settings, found: &mut Vec<Violation>) {
    let url = &settings.http.public_url;
    if let Err(reason) = PublicUrl::parse(url) {
        let rule = format!("`http.public_url` = {url:?} {reason}");
        found.push(Violation::new(&["http.public_url"], rule));
    }
}

fn origins_and_hosts(settings: &Settings, found: &mut Vec<Violation>) {
    let origins = settings.http.allowed_origins.iter();
    let origins = origins.map(|text| ("http.allowed_origins", text, WebOrigin::parse(text).err()));
    let hosts = settings.http.allowed_hosts.iter();
    let hosts = hosts.map(|text| ("http.allowed_hosts", text, parse_host(text).err()));
    for (key, text, error) in origins.chain(hosts) {
        if let Some(error) = error {
            found.push(Violation::new(
                &[key],
                format!("{text:?} in `{key}` {error}"),
            ));
        }
    }
}

/// `http.principal_header` must be valid, and must be set if `http.require_principal` is true.
fn principal(settings: &Settings, found: &mut Vec<Violation>) {
    let http = &settings.http;
    let (header, required) = ("http.principal_header", "http.require_principal");
    match principal_header(&http.principal_header) {
        Err(reason) => {
            let rule = format!("`{header}` = {:?} {reason}", http.principal_header);
            found.push(Violation::new(&[header], rule));
        }
        Ok(None) if http.require_principal => {
            let rule =
                format!("`{required}` = true needs `{header}`: nothing else identifies the caller");
            found.push(Violation::new(&[required, header], rule));
        }
        Ok(_) => {}
    }
}

/// Whether a text has 1 to 64 characters, all of them allowed.
fn is_name(text: &str, allowed: impl Fn(char) -> bool) -> bool {
    (1..=64).contains(&text.chars().count()) && text.chars().all(allowed)
}

fn open_files(settings: &Settings, found: &mut Vec<Violation>) {
    let files = settings.journal.max_open_files;
    if (0..16).contains(&files) {
        let rule = format!("`journal.max_open_files` = {files} must be -1 or at least 16");
        found.push(Violation::new(&["journal.max_open_files"], rule));
    }
}

fn elections(settings: &Settings, found: &mut Vec<Violation>) {
    let raft = &settings.raft;
    let heartbeat = ("raft.heartbeat_interval_ms", raft.heartbeat_interval_ms);
    let least = ("raft.election_timeout_min_ms", raft.election_timeout_min_ms);
    let most = ("raft.election_timeout_max_ms", raft.election_timeout_max_ms);
    if heartbeat.1.saturating_mul(2) > least.1 {
        found.push(pair(least, "must be at least twice", heartbeat));
    }
    if least.1 >= most.1 {
        found.push(pair(most, "must be more than", least));
    }
}

/// The room that a replication message needs for headers and other entries, in addition to one full-size log entry.
pub const MESSAGE_OVERHEAD_BYTES: usize = 2 << 20;

/// A log entry and a request's body must fit into a message between members, or they could be
/// accepted and never be replicated or forwarded.
fn messages(settings: &Settings, found: &mut Vec<Violation>) {
    let message = (
        "transport.max_message_bytes",
        settings.transport.max_message_bytes,
    );
    let batch = ("raft.max_batch_bytes", settings.raft.max_batch_bytes);
    let body = ("http.max_body_bytes", settings.http.max_body_bytes);
    for part in [batch, body] {
        let least = part
            .1
            .saturating_mul(2)
            .saturating_add(MESSAGE_OVERHEAD_BYTES);
        if message.1 < least {
            let relation =
                format!("must be at least {least}, which is 2 MiB plus twice the value of");
            found.push(pair(message, &relation, part));
        }
    }
}

/// Checks that the admission limits are consistent. For example, the in-flight limit of an aggregate must not exceed
/// that of a shard, which must not exceed that of the node.
fn admission(settings: &Settings, found: &mut Vec<Violation>) {
    let actors = &settings.actors;
    let node = ("actors.max_in_flight", actors.max_in_flight);
    let shard = (
        "actors.max_in_flight_per_shard",
        actors.max_in_flight_per_shard,
    );
    let aggregate = (
        "actors.max_in_flight_per_aggregate",
        actors.max_in_flight_per_aggregate,
    );
    let bytes = ("actors.max_in_flight_bytes", actors.max_in_flight_bytes);
    let body = ("http.max_body_bytes", settings.http.max_body_bytes);
    let activations = (
        "actors.max_concurrent_activations",
        actors.max_concurrent_activations,
    );
    let resident = ("actors.max_resident", actors.max_resident);
    if shard.1 > node.1 {
        found.push(pair(shard, "must not be more than", node));
    }
    if aggregate.1 > shard.1 {
        found.push(pair(aggregate, "must not be more than", shard));
    }
    if bytes.1 < body.1 {
        found.push(pair(
            bytes,
            "must fit the largest request body, so it must be at least",
            body,
        ));
    }
    if activations.1 > resident.1 {
        found.push(pair(activations, "must not be more than", resident));
    }
}

fn module_states(settings: &Settings, found: &mut Vec<Violation>) {
    let modules = &settings.modules;
    if modules.max_state_bytes > modules.largest_state_limit() {
        found.push(pair(
            ("modules.max_state_bytes", modules.max_state_bytes),
            "must not be more than an eighth of",
            ("modules.heap_bytes", modules.heap_bytes),
        ));
    }
}

fn pair<T: Display>(one: (&str, T), relation: &str, other: (&str, T)) -> Violation {
    let rule = format!(
        "`{}` = {} {relation} `{}` = {}",
        one.0, one.1, other.0, other.1
    );
    Violation::new(&[one.0, other.0], rule)
}

#[cfg(test)]
mod tests;
