//! A node is killed while users write.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use harness::cluster::{Cluster, SOON};
use harness::{temp_dir, wait};
use serde_json::json;

use super::{ApiClient, PASSWORD, article, as_conduit, registration, text};

const WRITERS: [&str; 3] = ["ada", "bob", "cy"];
const ARTICLES_EACH: usize = 8;

#[test]
fn a_kill_loses_nothing_and_retries_duplicate_nothing() {
    let directory = temp_dir();
    let mut cluster =
        Cluster::started_with(directory.path(), |it| as_conduit(it).production_timers());
    let guest = ApiClient::new(&cluster.addresses());
    let register = || guest.send("POST", "/users", &registration("dee"), "sign-up");
    let dee = guest.with_token(text(&register().json()["user"]["token"]));
    let publish = || dee.send("POST", "/articles", &article("Once", &[]), "draft");
    let once = publish();
    assert_eq!(once.status, 201, "{}", once.text());

    let published = &AtomicUsize::new(0);
    thread::scope(|scope| {
        for name in WRITERS {
            let writer = guest.register(name);
            scope.spawn(move || {
                wait::until("all writers are registered", SOON, || {
                    (published.load(Ordering::SeqCst) > 0).then_some(())
                });
                for number in 0..ARTICLES_EACH {
                    writer.publish(&number.to_string(), &[]);
                    published.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
        // Lets the writers begin.
        published.fetch_add(1, Ordering::SeqCst);
        wait::until("the writers are under way", SOON, || {
            (published.load(Ordering::SeqCst) > 4).then_some(())
        });
        cluster.kill(1);
    });

    // Retries from before the kill get their original replies, although the password's salt differs.
    let again = register();
    assert_eq!(again.status, 201, "{}", again.text());
    assert_eq!(publish().json(), once.json());
    // Reusing the idempotency key with a wrong password yields no token.
    let mut other = registration("dee");
    other["user"]["password"] = json!("another horse");
    let reused = guest.send("POST", "/users", &other, "sign-up");
    assert_eq!(reused.code(), "idempotency-key-reused");
    guest.register("eve");

    cluster.start(1);
    cluster.wait_ready(1);
    let mut all = Vec::new();
    for address in cluster.addresses() {
        let guest = ApiClient::new(&[address]);
        for name in WRITERS {
            let (mut titles, _) = guest.titles(&format!("/articles?author={name}"));
            titles.sort();
            assert_eq!(titles.concat(), "01234567", "{name} at {address}");
        }
        let login = json!({"user": {"email": "eve@example.com", "password": PASSWORD}});
        guest.call("POST", "/users/login", &login, 200);
        all.push(guest.get("/articles?limit=100"));
    }
    assert_eq!(all[0]["articlesCount"], WRITERS.len() * ARTICLES_EACH + 1);
    assert!(all[0] == all[1] && all[1] == all[2], "{all:?}");
}
