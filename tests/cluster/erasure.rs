//! Erasure on three nodes: once the status says `purged`, a marker text is in no file and in no table.
//!
//! Each test first shows that its search finds the text.

mod claims;
mod failures;
mod forgetting;
mod progress;
mod returning;

use std::path::Path;
use std::time::Duration;

use harness::audit::audit_by;
use harness::backup::{Ran, point};
use harness::cluster::Cluster;
use harness::erasure::{
    MARKER, PERSON, PURGED_WITHIN, assert_erased, assert_purged, erase_and_start_purge,
    erase_request, keeping_copies, places, plant, wait_for_only, wait_found,
};
use harness::http::{Client, Request};
use harness::postgres::Postgres;
use harness::tables::log_blocks;
use harness::views::{check_accounts, histories, rows};
use harness::workload::{Workload, open_accounts};
use harness::{seeded, skipped, temp_dir, wait};

const WRITER_PAUSE: Duration = Duration::from_millis(50);

/// Three nodes that are not started yet, with a backup in `backup` below the directory.
fn backed_up(directory: &Path) -> Cluster {
    let mut cluster = Cluster::new(directory);
    cluster.set_up(|setup| keeping_copies(setup, &directory.join("backup")));
    cluster
}

/// Starts the nodes and plants the marker. Afterwards each has it in its log, and knows that all can erase.
fn start_and_plant(cluster: &mut Cluster) {
    cluster.start_all();
    plant_everywhere(cluster);
}

fn plant_everywhere(cluster: &Cluster) {
    plant(&mut cluster.anywhere());
    for (node, setup) in (1..).zip(&cluster.setups) {
        cluster.store_at(node, &Request::get("/v1/erasures"));
        wait_found(&setup.data_dir.join("db"), ".log");
    }
}

#[test]
fn no_file_of_three_nodes_or_their_backup_holds_a_purged_text() {
    let directory = temp_dir();
    let backup = directory.path().join("backup");
    let mut cluster = backed_up(directory.path());
    cluster.start_all();
    // From then on the backup is compressed.
    plant_everywhere(&cluster);
    let accounts = open_accounts(cluster.address(1), 4);
    // An orderly stop flushes the rows to SST files.
    for (at, node) in (1..=3).enumerate() {
        cluster.nodes[at].take().expect("it runs").stop();
        cluster.start(node);
        cluster.wait_ready(node);
        let data_dir = &cluster.setups[at].data_dir;
        for kind in [".sst (decompressed)", "views.sqlite"] {
            wait_found(data_dir, kind);
        }
        assert!(log_blocks(data_dir).iter().any(|it| it.mentions(MARKER)));
    }
    wait_found(&backup, ".segment (decompressed)");

    let (mut rng, addresses) = (seeded("a purge of three nodes"), cluster.addresses());
    let mut writers = Workload::start_paced(2, &addresses, &accounts, WRITER_PAUSE, &mut rng);
    writers.progress(10);
    let mut http = cluster.anywhere();
    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &[]);
    for setup in &cluster.setups {
        assert_purged(&setup.data_dir);
    }
    assert_purged(&backup);
    // This also covers the nodes' log output.
    assert_purged(directory.path());

    writers.progress(10);
    audit_by(cluster.anywhere(), &accounts, &writers.stop());
    let histories = histories(&mut http, &accounts);
    for address in addresses {
        assert_erased(&mut Client::new(address));
        check_accounts(&mut Client::new(address), &histories);
    }
    point(&mut http, "purged");
    Ran::of(cluster.setups[0].subcommand(&["backup", "verify"])).ok();
}

/// The files of a database's own tables and indexes that hold the marker. They show dead rows too.
fn places_in(server: &Postgres, database: &str) -> Vec<String> {
    server.sql(database, "CHECKPOINT");
    // PostgreSQL's own objects have lower ids.
    let files = "SELECT current_setting('data_directory') || '/' || pg_relation_filepath(oid) \
                 FROM pg_class WHERE oid >= 16384 AND pg_relation_filepath(oid) IS NOT NULL";
    let files = server.sql(database, files);
    let files = files.lines().map(Path::new);
    files.flat_map(|file| places(file, MARKER)).collect()
}

#[test]
fn no_table_of_postgresql_holds_a_purged_text() {
    let server = match Postgres::shared() {
        Ok(server) => server,
        Err(why) => return skipped("a purge of PostgreSQL", &why),
    };
    let (database, directory) = (server.database(), temp_dir());
    let mut cluster = backed_up(directory.path());
    cluster.set_up(|setup| setup.set("PROJECTIONS__STORE", server.url(&database)));
    start_and_plant(&mut cluster);
    let mut http = cluster.anywhere();
    let positions: Vec<String> = cluster
        .open_accounts(1)
        .into_iter()
        .map(|it| it.1)
        .collect();
    wait::until("both views have the marker", PURGED_WITHIN, || {
        let mut has = |view| format!("{:?}", rows(&mut http, view, &positions)).contains(MARKER);
        (has("customers") && has("accounts")).then_some(())
    });
    assert!(places_in(server, &database).len() >= 2);

    erase_and_start_purge(&mut http, &PERSON);
    wait_for_only(&mut http, &PERSON, &[]);
    assert_eq!(places_in(server, &database), Vec::<String>::new());
    assert_purged(directory.path());
    assert_erased(&mut http);
    for (view, kept) in [("customers", "bob"), ("accounts", "a-0")] {
        let rows = rows(&mut http, view, &positions);
        assert!(rows.len() == 1 && rows[0]["id"] == kept, "{rows:?}");
    }
}

#[test]
fn an_export_from_a_follower_omits_what_was_just_erased() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), |setup| setup.set("CLUSTER__SHARDS", 1));
    for (round, node) in (1..=3).cycle().take(18).enumerate() {
        let account = format!("account/{round}-gone");
        for (command, body) in [
            ("OpenAccount", r#"{"owner": "ada", "currency": "EUR"}"#),
            ("CloseAccount", "{}"),
        ] {
            let request = Request::post(
                &format!("/v1/aggregates/{account}/commands/{command}"),
                body,
            );
            cluster.store_at(node, &request.key(command));
        }
        let is_exported = || {
            cluster
                .store_at(node, &Request::get("/v1/export"))
                .text()
                .contains(&account)
        };
        wait::until("the export has it", PURGED_WITHIN, || {
            is_exported().then_some(())
        });
        cluster.store_at(node, &erase_request(&account));
        assert!(!is_exported(), "{account} at node {node}");
    }
}
