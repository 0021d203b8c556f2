//! Mutual TLS between members.
//!
//! Both sides report each refusal in their logs and in `GET /v1/cluster`. Compatible members keep
//! working.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use harness::authority::{Authority, CertificateSpec, Files, now};
use harness::client;
use harness::cluster::tls::{files_of, members, state, wait_connected};
use harness::cluster::{Cluster, SOON};
use harness::http::{Client, Request};
use harness::node::Node;
use harness::{fault, repository, skipped, temp_dir, wait};
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

const EXPIRY: &str = "phalanx_tls_certificate_expiry_timestamp_seconds";

/// Waits until a node reports a refused connection, with this reason in both its log and its
/// cluster status.
fn wait_refused(cluster: &Cluster, node: u64, other: u64, words: &str) {
    let mut last = (String::new(), String::new());
    let found = wait::poll(SOON, || {
        last = state(cluster, node, other);
        (last.0 == "refused" && last.1.contains(words)).then_some(())
    });
    assert!(
        found.is_some(),
        "node {node} of node {other}, wanted {words:?}: {last:?}\n{}",
        cluster.node(node).log()
    );
    cluster.wait_log(node, words);
}

fn expiry(node: &Node) -> Option<Duration> {
    let seconds = node.metric(EXPIRY)?;
    Some(Duration::from_secs_f64(seconds))
}

#[test]
fn three_nodes_with_certificates_serve_and_survive_a_killed_leader() {
    let directory = temp_dir();
    let ca = Authority::new("ca");
    let mut cluster = members(directory.path(), &ca);
    // Node 3 gets a certificate that expires in an hour, and the most verbose logging.
    let mut soon = CertificateSpec::node(3);
    (soon.since, soon.until) = (
        Duration::from_secs(90 * 24 * 3600),
        now() + Duration::from_secs(3600),
    );
    let third = ca.issue(&directory.path().join("tls-3"), &soon);
    cluster.setups[2] = cluster.setups[2]
        .clone()
        .set("LOG__LEVEL", "trace,h2=info,openraft=info");
    cluster.start_all();
    for (node, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        wait_connected(&cluster, node, other);
    }
    let mut accounts = cluster.open_accounts(16);
    for (id, _) in &accounts {
        for node in 1..=3 {
            let deposit = client::deposit(id, 5).key(&format!("at-{node}"));
            cluster.store_at(node, &deposit);
        }
    }
    let until = expiry(cluster.node(3)).expect("the metric is there");
    assert_eq!(until.as_secs(), soon.until.as_secs());
    cluster.wait_log(3, "expires soon");
    assert!(!cluster.node(1).log().contains("expires soon"));

    let (id, position) = &mut accounts[0];
    let victim = cluster
        .served_by(&mut cluster.anywhere(), id, position)
        .node;
    cluster.kill(victim);
    let mut http = cluster.anywhere();
    *position = client::store(&mut http, &client::deposit(id, 7).key("after"));
    assert_ne!(cluster.served_by(&mut http, id, position).node, victim);
    cluster.start(victim);
    cluster.wait_ready(victim);
    wait_connected(&cluster, if victim == 1 { 2 } else { 1 }, victim);

    let log = cluster.node(3).log();
    for file in [&third.certificate, &third.private_key, &third.ca] {
        for line in fs::read_to_string(file).expect("a file").lines() {
            assert!(line.contains("-----") || !log.contains(line), "{line}");
        }
    }
    for node in 1..=3 {
        let log = cluster.node(node).log();
        assert!(!log.contains("ERROR"), "node {node}:\n{log}");
    }
    // Last, because this logs an error itself.
    not_in_plaintext(cluster.setups[0].cluster_address);
}

/// A plaintext client must get only a TLS alert.
fn not_in_plaintext(address: SocketAddr) {
    let mut socket = TcpStream::connect(address).expect("the node listens");
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    socket
        .write_all(preface)
        .expect("the node takes some bytes");
    let mut answer = Vec::new();
    let timeout = Some(Duration::from_secs(10));
    socket.set_read_timeout(timeout).expect("a timeout");
    socket.read_to_end(&mut answer).expect("it ends");
    assert_eq!(answer, [0x15, 3, 3, 0, 2, 2, 10]);
}

/// Gives the third member wrong TLS files, or none, and checks the refusal on both sides.
fn third_is_refused(
    wrong: impl FnOnce(&Authority, &Path) -> Option<Files>,
    at_others: &str,
    at_third: &str,
) {
    let directory = temp_dir();
    let ca = Authority::new("ca");
    let mut cluster = members(directory.path(), &ca);
    let none = Files {
        certificate: "".into(),
        private_key: "".into(),
        ca: "".into(),
    };
    let files = wrong(&ca, &directory.path().join("tls-3")).unwrap_or(none);
    let third = cluster.setups[2].clone().using(&files);
    cluster.setups[2] = third.set("CLUSTER__LEADER_WAIT_MS", 100);
    for node in 1..=3 {
        cluster.start(node);
    }
    for node in [1, 2] {
        wait_refused(&cluster, node, 3, at_others);
        wait_refused(&cluster, 3, node, at_third);
    }
    wait_connected(&cluster, 1, 2);
    // The two compatible nodes serve every shard; the third serves none.
    let mut http = Client::anywhere(&[cluster.address(1), cluster.address(2)]);
    for number in 0..8 {
        let request = client::open(&format!("a-{number}"));
        client::store(&mut http, &request);
        let alone = cluster.send_once(3, &request);
        assert_eq!(alone.status, 503, "{}", alone.text());
    }
}

#[test]
fn a_node_without_tls_is_refused_by_those_that_have_it() {
    third_is_refused(
        |_, _| None,
        "node 3 does not speak TLS, and this node requires it",
        "speaks TLS, and this node does not",
    );
}

#[test]
fn a_node_with_a_certificate_of_a_foreign_ca_is_refused() {
    third_is_refused(
        |_, directory| Some(Authority::new("foreign").issue(directory, &CertificateSpec::node(3))),
        "node 3 presents a certificate that is not signed by any CA",
        "presents a certificate that is not signed by any CA",
    );
}

#[test]
fn a_node_with_an_expired_certificate_is_refused() {
    third_is_refused(
        |ca, directory| Some(ca.issue(directory, &CertificateSpec::node(3).expired())),
        "node 3 presents a certificate that expired at",
        "refuses the certificate of this node: it has expired",
    );
}

#[test]
fn a_node_with_the_certificate_of_another_one_is_refused() {
    let words = "certificate of node 3 has node-2.phalanx but needs node-3.phalanx";
    third_is_refused(
        |ca, directory| Some(ca.issue(directory, &CertificateSpec::node(2))),
        words,
        words,
    );
}

#[test]
fn the_commands_of_the_manual_make_certificates_that_members_accept() {
    if !fault::is_there("openssl") {
        return skipped("the commands of the manual", "openssl is not installed");
    }
    let manual = repository().join("docs/operations/cluster.md");
    let manual = fs::read_to_string(manual).expect("the manual is there");
    let mut blocks = manual.split("```sh\n").skip(1);
    let block = blocks.find(|block| block.contains("openssl req -x509"));
    let commands = block.and_then(|block| block.split("```").next());
    let directory = temp_dir();
    let made = Command::new("sh")
        .args(["-e", "-c", commands.expect("the manual has the commands")])
        .current_dir(directory.path())
        .output()
        .expect("there is a shell");
    assert!(made.status.success(), "{made:?}");
    let mut cluster = Cluster::new(directory.path());
    for (node, setup) in (1..).zip(&mut cluster.setups) {
        let file = |name: String| directory.path().join(name);
        let files = Files {
            certificate: file(format!("node-{node}.crt")),
            private_key: file(format!("node-{node}.key")),
            ca: file("ca.crt".to_owned()),
        };
        *setup = setup.clone().using(&files);
    }
    cluster.start_all();
    for (node, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        wait_connected(&cluster, node, other);
    }
}

#[test]
fn a_node_whose_files_cannot_be_used_does_not_start() {
    let directory = temp_dir();
    let mut cluster = members(directory.path(), &Authority::new("ca"));
    let files = files_of(directory.path(), 1);
    fs::copy(
        files_of(directory.path(), 2).private_key,
        &files.private_key,
    )
    .expect("a copy");
    cluster.start(1);
    let node = cluster.nodes[0].as_mut().expect("it was started");
    let status = node.wait_end(SOON).expect("it ends");
    assert_eq!(status.code(), Some(2));
    let log = node.log();
    assert!(log.contains("`transport.tls.private_key_file`"), "{log}");
}

/// The certificate that a node presents to a client using the files `bearer`.
fn shown(address: SocketAddr, bearer: &Files, name: &'static str) -> CertificateDer<'static> {
    let pem = |file: &Path| fs::read(file).expect("a file");
    let certificate = |file| CertificateDer::from_pem_slice(&pem(file)).expect("a certificate");
    let mut roots = RootCertStore::empty();
    roots.add(certificate(&bearer.ca)).expect("a CA");
    let key = PrivateKeyDer::from_pem_slice(&pem(&bearer.private_key)).expect("a key");
    let chain = vec![certificate(&bearer.certificate)];
    #[expect(deprecated, reason = "the node uses ring too")]
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .expect("a certificate of this key");
    let name = ServerName::try_from(name).expect("a name");
    let mut session = ClientConnection::new(Arc::new(config), name).expect("a session");
    let mut socket = TcpStream::connect(address).expect("the node listens");
    while session.is_handshaking() {
        session.complete_io(&mut socket).expect("a handshake");
    }
    let chain = session.peer_certificates().expect("a certificate");
    chain[0].clone().into_owned()
}

#[test]
fn changed_files_are_used_by_new_connections_and_broken_ones_are_not() {
    let directory = temp_dir();
    let ca = Authority::new("ca");
    let mut cluster = members(directory.path(), &ca);
    // A busy machine is no reason to give a connection up.
    cluster.set_up(|setup| setup.set("TRANSPORT__KEEPALIVE_TIMEOUT_MS", 30_000));
    cluster.start_all();
    let (own, other) = (files_of(directory.path(), 1), files_of(directory.path(), 2));
    let address = cluster.setups[0].cluster_address;
    let first = shown(address, &other, "node-1.phalanx");
    let before = expiry(cluster.node(1)).expect("the metric is there");
    let cut = fs::read_to_string(&own.certificate).expect("a file");

    // A file that is cut short, then one that would be refused: neither is used.
    for (number, broken) in [
        cut[..cut.len() / 2].to_owned(),
        ca.sign(&CertificateSpec::node(1)).0,
    ]
    .into_iter()
    .enumerate()
    {
        fs::write(&own.certificate, broken).expect("a file can be written");
        wait::until("the change is refused", SOON, || {
            let text = cluster.node(1).send(&Request::get("/metrics")).text();
            let line = format!(
                "phalanx_tls_certificate_loads_total{{outcome=\"refused\"}} {}",
                number + 1
            );
            text.contains(&line).then_some(())
        });
    }
    cluster.wait_log(1, "cannot be used; the previous ones stay in use");
    assert_eq!(expiry(cluster.node(1)), Some(before));
    assert_eq!(shown(address, &other, "node-1.phalanx"), first);

    let mut spec = CertificateSpec::node(1);
    spec.until += Duration::from_secs(24 * 3600);
    ca.issue(&directory.path().join("tls-1"), &spec);
    wait::until("the new certificate is in use", SOON, || {
        let until = expiry(cluster.node(1))?;
        (until.as_secs() == spec.until.as_secs()).then_some(())
    });
    let second = shown(address, &other, "node-1.phalanx");
    assert_ne!(second, first);
    let pem = fs::read(&own.certificate).expect("a file");
    let written = CertificateDer::from_pem_slice(&pem).expect("a certificate");
    assert_eq!(second, written);
    // Existing connections survived, and a new one succeeds.
    for node in 1..=3 {
        let log = cluster.node(node).log();
        assert!(
            !log.contains("the connection is lost"),
            "node {node}:\n{log}"
        );
    }
    cluster.kill(2);
    cluster.start(2);
    cluster.wait_ready(2);
    wait_connected(&cluster, 2, 1);
    wait_connected(&cluster, 1, 2);
}
