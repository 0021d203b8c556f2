//! A cluster whose members have certificates, and the state of their connections.

use std::path::Path;

use super::{Cluster, SOON};
use crate::authority::{Authority, CertificateSpec, Files};
use crate::http::Request;
use crate::wait;

pub fn files_of(directory: &Path, node: u64) -> Files {
    Files::within(&directory.join(format!("tls-{node}")))
}

/// Three members of one CA that are not started yet.
pub fn members(directory: &Path, ca: &Authority) -> Cluster {
    let mut cluster = Cluster::new(directory);
    for (node, setup) in (1..).zip(&mut cluster.setups) {
        let spec = CertificateSpec::node(node);
        let files = ca.issue(&directory.join(format!("tls-{node}")), &spec);
        *setup = setup.clone().using(&files);
    }
    cluster
}

/// The state of the connection to `other` and its reason, as `node` reports them.
pub fn state(cluster: &Cluster, node: u64, other: u64) -> (String, String) {
    let view = cluster.send(node, &Request::get("/v1/cluster")).json();
    let members = view["members"].as_array().expect("a list").iter();
    let mut found = members.filter(|member| member["id"] == other);
    let member = found.next().expect("every member is listed");
    let text = |key: &str| member[key].as_str().unwrap_or_default().to_owned();
    (text("state"), text("reason"))
}

pub fn wait_connected(cluster: &Cluster, node: u64, other: u64) {
    let what = format!("node {node} is connected to node {other}");
    wait::until(&what, SOON, || {
        (state(cluster, node, other).0 == "connected").then_some(())
    });
}
