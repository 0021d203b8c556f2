//! Code that runs for long holds up no connection between members.

use harness::cluster::Cluster;
use harness::http::Request;
use harness::temp_dir;

use super::{deploy, tally};

#[test]
fn a_forwarded_transaction_that_outlasts_the_keepalive_gets_its_answer() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| {
        (setup.set("CLUSTER__SHARDS", 1))
            .set("MODULES__CPU_LIMIT_MS", 4_000)
            .set("HTTP__REQUEST_TIMEOUT_MS", 60_000)
    });
    let endless = "m.transactions = {Spin: {participants: () => { for (;;); }, decide: () => []}};";
    deploy(&cluster, 1, "tally", &tally("tally", 1, endless));
    cluster.transfer(0, 1);
    let answer = cluster.send(2, &Request::post("/v1/transactions/Spin", "{}").key("k"));
    assert_eq!(answer.code(), "module-failed", "{}", answer.text());
    let log = cluster.node(2).log();
    assert!(!log.contains("operation timed out"), "{log}");
}
