//! A handler that fails for many aggregates does not flood the log.

use harness::cases::Fixture;
use harness::cluster::SOON;
use harness::{client, wait};

#[test]
fn many_dead_letters_are_all_counted_and_few_are_logged() {
    const ACCOUNTS: u64 = 40;
    let fixture = Fixture::new();
    let node = &fixture.node;
    let mut http = node.client();
    // All but one of these overflow the total of their currency.
    for n in 0..=ACCOUNTS {
        let id = format!("a-{n}");
        client::store(&mut http, &client::open(&id));
        client::store(&mut http, &client::deposit(&id, i64::MAX));
    }
    wait::until("all dead letters are counted", SOON, || {
        let status = http.get("/v1/projections/account_totals").json();
        (status["dead_letters"] == ACCOUNTS).then_some(())
    });
    let lines = wait::until("one is logged", SOON, || {
        let lines = node
            .log()
            .matches("could not be applied and was parked")
            .count();
        (lines > 0).then_some(lines)
    });
    assert!(lines <= 3, "{}", node.log());
}
