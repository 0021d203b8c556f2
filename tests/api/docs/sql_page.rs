//! `docs/from-sql.md`: its commands import `examples/from-sql`, and give what the page shows.

use std::fs;
use std::process::Command;

use harness::{repository, skipped, temp_dir};

use crate::docs::shell_page::follow;

const PAGE: &str = include_str!("../../../docs/from-sql.md");
const CHECK_TOOLS: &str = r#"sqlite3 -version && python3 -c 'from datetime import UTC; import sqlite3, zoneinfo; zoneinfo.ZoneInfo("Europe/Berlin")'"#;

#[test]
fn tables_become_aggregates_with_the_same_totals() {
    let checked = Command::new("sh").args(["-c", CHECK_TOOLS]).output();
    if !checked.is_ok_and(|output| output.status.success()) {
        return skipped("the guide from SQL", "no sqlite3, Python 3.11 or tzdata");
    }
    let home = temp_dir();
    let example = repository().join("examples/from-sql");
    for file in ["billing.sql", "convert.py", "billing.js"] {
        fs::copy(example.join(file), home.path().join(file)).unwrap();
    }
    // Only the queries of views use `-g`.
    follow(PAGE, home.path(), &["curl -g"], 5);
}
