//! A member whose handshake names another node than its certificate does.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use harness::authority::{Authority, Files};
use harness::cluster::tls::{files_of, members, wait_connected};
use harness::cluster::{Cluster, SOON};
use harness::{temp_dir, wait};
use phalanx_net::handshake::peer_addresses::{PeerAddress, PeerAddresses};
use phalanx_net::rpc::transport::{PeerState, Transport, TransportIdentity, TransportOptions};
use phalanx_net::tls::{Security, Tls, TlsFiles};

#[test]
fn a_member_that_says_hello_as_another_one_is_refused_and_not_remembered() {
    let directory = temp_dir();
    let ca = Authority::new("ca");
    let mut cluster = members(directory.path(), &ca);
    cluster.start(1);
    cluster.start(2);
    wait_connected(&cluster, 1, 2);
    let words = "certificate of node 3 has node-2.phalanx but needs node-3.phalanx";
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    {
        let _entered = runtime.enter();
        // The impostor claims to be node 3, but uses node 2's certificate and key.
        let liar = liar(&cluster, &files_of(directory.path(), 2), directory.path());
        let refused = wait::poll(SOON, || match liar.peer_state(1) {
            Some(PeerState::Refused(reason)) => Some(reason),
            _ => None,
        });
        let reason = refused.expect("it is refused");
        assert!(reason.contains(words), "{reason}");
    }
    runtime.shutdown_background();
    cluster.wait_log(1, words);
    // If the impostor had been accepted, the real node 3 would now be refused.
    cluster.start(3);
    wait_connected(&cluster, 1, 3);
    wait_connected(&cluster, 3, 1);
}

/// Connects to node 1 as node 3.
fn liar(cluster: &Cluster, files: &Files, directory: &Path) -> Transport {
    let files = TlsFiles {
        certificate: files.certificate.clone(),
        private_key: files.private_key.clone(),
        ca: files.ca.clone(),
    };
    let tls = Tls::load(3, "phalanx", files).expect("the files can be used");
    let known = PeerAddress {
        address: cluster.setups[0].cluster_address.to_string(),
        incarnation: None,
    };
    let who = TransportIdentity {
        node: 3,
        cluster: "phalanx".to_owned(),
        shards: 4,
        incarnation: uuid::Uuid::from_u128(666),
        process: 666,
        data_dir: directory.to_owned(),
        contacts: PeerAddresses {
            peers: BTreeMap::from([(1, known)]),
            ..PeerAddresses::default()
        },
        lease: Duration::from_millis(600),
        copies: 3,
        security: Security::Tls(tls),
    };
    let options = TransportOptions {
        connect_timeout: Duration::from_secs(5),
        reconnect_max: Duration::from_millis(100),
        keepalive_interval: Duration::from_secs(1),
        keepalive_timeout: Duration::from_secs(5),
        calls_in_flight: 16,
        max_message_bytes: 8 << 20,
    };
    Transport::start(who, options).expect("it starts")
}
