//! Lookups of a value's holder on three nodes.

use std::thread;

use harness::client::expect_success;
use harness::cluster::Cluster;
use harness::temp_dir;
use harness::unique::{USERS, deployment, holder, set, set_together};
use serde_json::json;

#[test]
fn a_login_misses_neither_right_after_sign_up_nor_while_the_value_moves() {
    let directory = temp_dir();
    let mut cluster = Cluster::started(directory.path());
    let mut nodes = [1, 2, 3].map(|node| cluster.client(node));
    expect_success(&mut nodes[0], &deployment(USERS));
    for number in 0..45_usize {
        let (id, email) = (format!("u{number}"), format!("{number}@x"));
        let (writer, reader) = (number % 3, number / 3 % 3);
        // A miss must not be remembered.
        assert_eq!(holder(&mut nodes[reader], &email), None);
        let sign_up = set(&id, &json!({"email": email})).key("sign-up");
        expect_success(&mut nodes[writer], &sign_up);
        assert_eq!(holder(&mut nodes[reader], &email), Some(id));
    }

    // One of the two has the value at every moment.
    let give = |to: &str, from: &str, key: usize| {
        let changes = [
            (from, json!({"email": null})),
            (to, json!({"email": "moving@x"})),
        ];
        set_together(&changes).key(&key.to_string())
    };
    let [mover, reader, _] = &mut nodes;
    expect_success(mover, &give("t!a", "t!b", 0));
    thread::scope(|scope| {
        let moving = scope.spawn(move || {
            for key in 1..40 {
                let [to, from] = [key, key + 1].map(|it| ["t!a", "t!b"][it % 2]);
                expect_success(mover, &give(to, from, key));
            }
        });
        while !moving.is_finished() {
            let found = holder(reader, "moving@x");
            assert!(matches!(found.as_deref(), Some("t!a" | "t!b")), "{found:?}");
        }
    });

    cluster.kill(1);
    for number in 0..8 {
        let found = holder(&mut nodes[1], &format!("{number}@x"));
        assert_eq!(found, Some(format!("u{number}")));
    }
}
