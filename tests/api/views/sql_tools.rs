//! Other programs read `views.sqlite` while the node runs.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use harness::{client, wait};
use sqlx::{Connection as _, SqliteConnection};

use super::{position, row_after};
use crate::cases::Fixture;

/// Opens the file for writing, as tools do by default.
fn count_accounts(file: &Path) -> sqlx::Result<i64> {
    let runtime = tokio::runtime::Builder::new_current_thread().build()?;
    runtime.block_on(async {
        let mut file = SqliteConnection::connect(&format!("sqlite://{}", file.display())).await?;
        let count = sqlx::query_scalar("SELECT count(*) FROM accounts");
        let count = count.fetch_one(&mut file).await?;
        file.close().await.map(|()| count)
    })
}

#[test]
fn a_tool_sees_new_rows_after_the_node_has_scrubbed_its_file() {
    let mut site = Fixture::with(|setup| setup.set("PROJECTIONS__CHECK_INTERVAL_S", 1));
    site.stop_and_restart();
    wait::until("a scrub has ended", Duration::from_secs(60), || {
        let scrubs = site.node.metric("phalanx_projection_checks_total");
        (scrubs >= Some(1.0)).then_some(())
    });
    let file = site.setup.data_dir.join("views.sqlite");
    // Without this lock, a tool with SQLite 3.40 deletes the WAL. The bundled version has a guard against that.
    let inode = format!(":{} ", file.metadata().unwrap().ino());
    wait::until("the node holds its lock", Duration::from_secs(20), || {
        let locks = std::fs::read_to_string("/proc/locks").unwrap();
        locks.contains(&inode).then_some(())
    });
    let http = &mut site.node.client();
    for count in 1..=3 {
        let id = format!("a-{count}");
        let at = position(&client::expect_success(http, &client::open(&id)));
        row_after(http, "accounts", &id, &at);
        assert_eq!(count_accounts(&file).unwrap(), count);
    }
}
