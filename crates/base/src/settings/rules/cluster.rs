//! Validates `[cluster]`: names, and that members have usable, distinct ids and addresses.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use phalanx_actors::hidden;
use phalanx_actors::layout::Boundaries;

use super::{Violation, is_name};
use crate::settings::{ClusterSettings, Peer, Settings};
use crate::util::interfaces;

pub(crate) fn check(settings: &Settings, found: &mut Vec<Violation>) {
    let cluster = &settings.cluster;
    let name = &cluster.name;
    if !is_name(name, |letter| {
        letter.is_ascii_lowercase() || letter.is_ascii_digit() || letter == '-'
    }) {
        let rule = format!("`cluster.name` = {name:?} must be 1 to 64 characters of a-z 0-9 -");
        found.push(Violation::new(&["cluster.name"], rule));
    }
    listeners(settings.http.listen, cluster.listen, found);
    advertised(cluster, found);
    peers(settings, found);
}

/// Validates `[cluster.boundaries]`. The listed aggregate types need not be deployed yet.
pub(crate) fn check_boundaries(boundaries: &Boundaries, found: &mut Vec<Violation>) {
    const FORM: &str = "1 to 64 characters of a-z 0-9 _, not starting with _";
    let is_valid = |text: &str| {
        !hidden::is_hidden(text) && is_name(text, |it| matches!(it, 'a'..='z' | '0'..='9' | '_'))
    };
    let mut owners = HashMap::new();
    for (name, types) in boundaries {
        let key = format!("cluster.boundaries.{name}");
        let mut refuse =
            |rule: &str| found.push(Violation::new(&[&key], format!("`{key}` {rule}")));
        if !is_valid(name) {
            refuse(&format!(
                "has an invalid name: a boundary name must be {FORM}"
            ));
        }
        if types.is_empty() {
            refuse("must list at least one aggregate type");
        }
        for kind in types {
            if !is_valid(kind) {
                refuse(&format!("lists {kind:?}, but a type name must be {FORM}"));
            } else if let Some(other) = owners.insert(kind, name) {
                refuse(&format!(
                    "lists {kind:?}, which is already in the boundary `{other}`; merge the two"
                ));
            }
        }
    }
}

/// Two listeners cannot share a port on one address; a wildcard covers every address.
fn listeners(http: SocketAddr, members: SocketAddr, found: &mut Vec<Violation>) {
    let same_address =
        http.ip() == members.ip() || http.ip().is_unspecified() || members.ip().is_unspecified();
    if http.port() != 0 && http.port() == members.port() && same_address {
        let rule = format!(
            "`cluster.listen` = {members} must not share its port with `http.listen` = {http}"
        );
        found.push(Violation::new(&["cluster.listen", "http.listen"], rule));
    }
}

fn advertised(cluster: &ClusterSettings, found: &mut Vec<Violation>) {
    let keys = ["cluster.advertise", "cluster.listen", "cluster.peers"];
    if !cluster.advertise.is_empty() && !is_host_port(&cluster.advertise) {
        let rule = format!(
            "`cluster.advertise` = {:?} must be empty or a host:port that other nodes can reach; \
             put IPv6 addresses in brackets, and do not use a wildcard address",
            cluster.advertise
        );
        found.push(Violation::new(&["cluster.advertise"], rule));
    }
    let reachable = !cluster.listen.ip().is_unspecified() && cluster.listen.port() != 0;
    if cluster.advertise.is_empty() && !cluster.peers.is_empty() && !reachable {
        let rule = format!(
            "`cluster.advertise` must name an address that peers can reach, because they cannot \
             connect to `cluster.listen` = {}",
            cluster.listen
        );
        found.push(Violation::new(&keys, rule));
    }
}

fn peers(settings: &Settings, found: &mut Vec<Violation>) {
    let mut ids = HashMap::from([(settings.node.id, "node.id".to_owned())]);
    let own_key = if settings.cluster.advertise.is_empty() {
        "cluster.listen"
    } else {
        "cluster.advertise"
    };
    let mut addresses =
        HashMap::from([(settings.cluster.advertised_address(), own_key.to_owned())]);
    for (index, peer) in settings.cluster.peers.iter().enumerate() {
        // Skip this node's own entry. An entry with the same id but another address is rejected below, since
        // it probably means that `node.id` was not set.
        if peer.id == settings.node.id && peer.address == settings.cluster.advertised_address() {
            continue;
        }
        let id_key = format!("cluster.peers[{index}].id");
        let address_key = format!("cluster.peers[{index}].address");
        if !is_host_port(&peer.address) {
            let rule = format!(
                "`{address_key}` = {:?} must be host:port and reachable by other nodes; put IPv6 \
                 addresses in brackets, and do not use a wildcard address",
                peer.address
            );
            found.push(Violation::new(&[&address_key], rule));
        }
        unique(&mut ids, peer.id, id_key, found);
        unique(&mut addresses, peer.address.clone(), address_key, found);
    }
}

/// Reports that this node uses a loopback address although a peer appears to be remote. This is not a rule violation,
/// because a proxy or loopback alias can make such settings work.
#[derive(Debug)]
pub struct LoopbackMember {
    pub key: &'static str,
    pub message: String,
    /// Whether the node advertises loopback although a peer's IP address belongs to another machine.
    pub is_certain: bool,
}

impl LoopbackMember {
    pub fn find(cluster: &ClusterSettings) -> Option<Self> {
        let announces_loopback = is_loopback(&cluster.advertised_address());
        let (key, value) = if cluster.listen.ip().to_canonical().is_loopback() {
            ("cluster.listen", cluster.listen.to_string())
        } else if announces_loopback {
            ("cluster.advertise", cluster.advertise.clone())
        } else {
            return None;
        };
        let is_elsewhere = |peer: &&Peer| {
            let address = peer.address.parse::<SocketAddr>();
            address.is_ok_and(interfaces::is_missing)
        };
        let mut distant = cluster.peers.iter().filter(|it| !is_loopback(&it.address));
        let elsewhere = distant.clone().find(is_elsewhere);
        let Peer { id, address } = elsewhere.or_else(|| distant.next())?;
        Some(Self {
            key,
            message: format!(
                "`{key}` = {value} is on loopback, which node {id} at {address} cannot reach \
                 from another machine; use an address of this machine that the peers can reach"
            ),
            is_certain: announces_loopback && elsewhere.is_some(),
        })
    }
}

/// Whether a `host:port` names loopback, without asking a resolver.
fn is_loopback(address: &str) -> bool {
    if let Ok(address) = address.parse::<SocketAddr>() {
        return address.ip().to_canonical().is_loopback();
    }
    let host = address.rsplit_once(':').unwrap_or_default().0;
    let top_label = host.trim_end_matches('.').rsplit('.').next();
    top_label.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
}

/// Reports a duplicate member id or address.
fn unique<T: Eq + Hash + std::fmt::Debug>(
    seen: &mut HashMap<T, String>,
    value: T,
    key: String,
    found: &mut Vec<Violation>,
) {
    if let Some(other) = seen.get(&value) {
        let rule = format!(
            "`{key}` = {value:?} must differ from `{other}`: list each member once, and this node only \
 under its own id and address"
        );
        found.push(Violation::new(&[&key, other], rule));
    } else {
        seen.insert(value, key);
    }
}

/// Whether `text` is `host:port`, with any IPv6 address in brackets and a non-zero port. A wildcard host such as
/// `0.0.0.0` is refused, because a peer that dials it would connect to itself.
pub fn is_host_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host_fits = match bracketed {
        Some(address) => address
            .parse::<Ipv6Addr>()
            .is_ok_and(|address| !address.is_unspecified()),
        None => {
            // 253 is the maximum length of a DNS name.
            (1..=253).contains(&host.len())
                && host
                    .chars()
                    .all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter))
                && host.parse() != Ok(Ipv4Addr::UNSPECIFIED)
        }
    };
    // Check the digits first, because `u16::from_str` also accepts a leading `+`.
    host_fits
        && port.chars().all(|digit| digit.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port > 0)
}
