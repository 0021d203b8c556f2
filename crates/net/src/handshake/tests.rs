//! Which peers the handshake accepts, and its refusal messages.

use harness::golden::Golden;

use super::*;

fn introduction(node: NodeId) -> Introduction {
    Introduction {
        node,
        cluster: "phalanx".to_owned(),
        shards: 8,
        incarnation: [u8::try_from(node).unwrap(); 16],
        protocol_min: PROTOCOL_MIN,
        protocol_max: PROTOCOL_MAX,
    }
}

fn identity(dir: &std::path::Path) -> Identity {
    let identity = Identity::new(
        introduction(1),
        1,
        Security::Plaintext,
        KnownPeers::open(dir).unwrap(),
    );
    *identity.members.write() = BTreeMap::from([(2, "b:1".to_owned()), (3, "c:1".to_owned())]);
    identity.removed.write().insert(5);
    identity
}

/// The encoded `Hello` of a node of the 8-shard cluster `phalanx`, on the command lane.
pub(crate) fn hello_of(from: NodeId, to: NodeId) -> Vec<u8> {
    let from = introduction(from);
    codec::to_bytes(&Hello { from, to, lane: 2 }).unwrap()
}

fn hello(change: impl FnOnce(&mut Hello)) -> Vec<u8> {
    let mut hello = Hello {
        from: introduction(2),
        to: 1,
        lane: 1,
    };
    change(&mut hello);
    codec::to_bytes(&hello).unwrap()
}

#[test]
fn every_version_introduces_itself_alike() {
    let mut golden = Golden::version(11);
    let from = Introduction {
        protocol_min: 1,
        protocol_max: 1,
        ..introduction(2)
    };
    let hello = Hello {
        from: from.clone(),
        to: 1,
        lane: 1,
    };
    let stored = golden.check("hello", &codec::to_bytes(&hello).unwrap());
    assert_eq!(codec::from_bytes::<Hello>(&stored).unwrap(), hello);
    let welcome = Welcome { from, protocol: 1 };
    let stored = golden.check("welcome", &codec::to_bytes(&welcome).unwrap());
    assert_eq!(codec::from_bytes::<Welcome>(&stored).unwrap(), welcome);
    golden.end();
}

#[test]
fn whoever_fits_is_welcome_and_every_difference_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let identity = identity(dir.path());
    let caller = identity.receive(&hello(|_| ()), 2, &Proof::NotNeeded);
    let welcome = caller.unwrap().welcome;
    assert_eq!((welcome.from.node, welcome.protocol), (1, PROTOCOL_MAX));

    let refusal = |change: fn(&mut Hello)| {
        identity
            .receive(&hello(change), 2, &Proof::NotNeeded)
            .unwrap_err()
    };
    let text = refusal(|h| h.from.cluster = "other".to_owned()).to_string();
    assert!(text.contains("cluster.name"), "{text}");
    let text = refusal(|h| h.from.shards = 9).to_string();
    assert!(
        text.contains("9 shards") && text.contains("has 8"),
        "{text}"
    );
    let text = refusal(|h| (h.from.protocol_min, h.from.protocol_max) = (98, 99)).to_string();
    assert!(text.contains("versions 98 to 99"), "{text}");
    let text = refusal(|h| h.to = 3).to_string();
    assert!(text.contains("expected node 3"), "{text}");
    let text = refusal(|h| h.from.node = 4).to_string();
    assert!(text.contains("not a member known to node 1"), "{text}");
    let removed = refusal(|h| h.from.node = 5);
    assert!(
        removed.to_string().contains("was removed from the cluster"),
        "{removed}"
    );
    assert!(!identity.is_cast_out());
    identity.refused(2, refusal(|h| h.from.node = 4).code());
    assert!(!identity.is_cast_out());
    identity.refused(2, removed.code());
    assert!(identity.is_cast_out());
    let text = refusal(|h| h.from.incarnation = [9; 16]).to_string();
    assert!(text.contains("new node.id"), "{text}");
    assert!(matches!(
        identity.receive(b"GET / HTTP/1.1", 2, &Proof::NotNeeded),
        Err(Refusal::Unreadable(_))
    ));
}

#[test]
fn a_node_that_was_told_of_its_emptied_disk_founds_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let identity = identity(dir.path());
    let connect = || identity.receive(&hello(|_| ()), 2, &Proof::NotNeeded);
    connect().unwrap();
    let told = identity.receive(
        &hello(|h| h.from.incarnation = [9; 16]),
        3,
        &Proof::NotNeeded,
    );
    identity.refused(2, told.unwrap_err().code());
    let (node, me) = (2, 1);
    assert_eq!(connect().unwrap_err(), Refusal::Emptied { node, me });
    assert_eq!(identity.admits(2), Err(Refusal::Emptied { node, me }));
    // Once bootstrapped, the node ignores a peer's report of another incarnation.
    identity.note_founded();
    connect().unwrap();
    assert_eq!(identity.admits(2), Ok(()));
}

#[test]
fn the_newest_common_version_is_spoken_and_known_to_encoders() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = identity(dir.path());
    (identity.me.protocol_min, identity.me.protocol_max) = (3, 5);
    for (theirs, common) in [
        ((1, 3), Some(3)),
        ((2, 4), Some(4)),
        ((5, 5), Some(5)),
        ((5, 9), Some(5)),
        ((1, 2), None),
        ((6, 7), None),
    ] {
        let of = |from: &mut Introduction| {
            (from.protocol_min, from.protocol_max) = theirs;
        };
        identity.peer_protocols.write().clear();
        let received = identity.receive(&hello(|h| of(&mut h.from)), 2, &Proof::NotNeeded);
        match received {
            Ok(caller) => assert_eq!(Some(caller.welcome.protocol), common),
            Err(refusal) => {
                assert_eq!(common, None);
                let text = refusal.to_string();
                let (least, most) = theirs;
                assert!(text.contains(&format!("node 2 speaks versions {least} to {most}")));
                assert!(text.contains("node 1 speaks versions 3 to 5"), "{text}");
            }
        }
        assert_eq!(identity.peer_protocols.read().get(&2).copied(), common);
    }
}

#[test]
fn a_version_that_was_not_to_be_chosen_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut identity = identity(dir.path());
    (identity.me.protocol_min, identity.me.protocol_max) = (1, 2);
    let mut from = introduction(2);
    (from.protocol_min, from.protocol_max) = (1, 3);
    let welcome = |protocol| {
        let from = from.clone();
        codec::to_bytes(&Welcome { from, protocol }).unwrap()
    };
    for chosen in [0, 1, 3] {
        let refused = identity.reached(2, &welcome(chosen), 2).unwrap_err();
        let newest = 2;
        let node = 2;
        assert_eq!(
            refused,
            Refusal::Chosen {
                node,
                chosen,
                newest
            }
        );
        assert_eq!(identity.pins.of(2), None);
    }
    identity.reached(2, &welcome(2), 2).unwrap();
    assert_eq!(identity.peer_protocols.read().get(&2), Some(&2));
}

#[test]
fn a_peer_must_have_the_same_boundaries() {
    let dir = tempfile::tempdir().unwrap();
    let with = |kind: &str| {
        let boundaries = Boundaries::from([("b".to_owned(), [kind.to_owned()].into())]);
        identity(dir.path()).with_boundaries(&boundaries)
    };
    let nodes = [identity(dir.path()), with("course"), with("student")];
    for (a, own) in nodes.iter().enumerate() {
        for (b, other) in nodes.iter().enumerate() {
            let refusal = own.check(&other.introduce()).err();
            let names_key = refusal.map(|it| it.to_string().contains("cluster.boundaries"));
            assert_eq!(names_key, (a != b).then_some(true));
        }
    }
}

#[test]
fn a_caller_before_the_last_release_is_told_the_remedy() {
    let dir = tempfile::tempdir().unwrap();
    let identity = identity(dir.path());
    for range in [(1, 5), (5, 10)] {
        let hello = hello(|h| (h.from.protocol_min, h.from.protocol_max) = range);
        let refusal = identity.receive(&hello, 2, &Proof::NotNeeded).unwrap_err();
        let text = refusal.to_string();
        assert!(
            text.contains("stop all") && text.contains("0.6.0"),
            "{text}"
        );
        assert_eq!(identity.pins.of(2), None);
    }
}

#[test]
fn the_refusals_of_outdated_releases_are_told_from_all_others() {
    let start = "node 1 speaks versions 11 to 11 of the protocol between nodes";
    for end in [
        "and node 2 versions 1 to 5; upgrade over a release that speaks both",
        "but node 2 speaks versions 10 to 10; upgrade via a release that speaks both",
    ] {
        assert!(is_from_outdated_release(0, &format!("{start}, {end}")));
    }
    let dir = tempfile::tempdir().unwrap();
    let identity = identity(dir.path());
    let newer = hello(|h| (h.from.protocol_min, h.from.protocol_max) = (98, 99));
    for hello in [newer, hello(|h| h.from.shards = 9)] {
        let refusal = identity.receive(&hello, 2, &Proof::NotNeeded).unwrap_err();
        assert!(!is_from_outdated_release(
            refusal.code(),
            &refusal.to_string()
        ));
    }
}
