//! `docs/from-sql.md`: its commands import `examples/from-sql`, and give what the page shows.

use std::fs;
use std::process::Command;

use harness::{repository, skipped, temp_dir};

use crate::docs::shell_page::follow;

const PAGE: &str = include_str!("../../../docs/from-sql.md");
const CHECK_TOOLS: &str = r#"sqlite3 -version && python3 -c 'import sqlite3, zoneinfo; zoneinfo.ZoneInfo("Europe/Berlin")'"#;

/// Rows with offsets, a payment in advance, a skipped hour and a repeated hour, in the format of a guide.
const UNUSUAL_TIMES: &str = r#"
```sh
sqlite3 billing.db < billing.sql
sqlite3 billing.db "INSERT INTO invoices VALUES
  (201, 1, 0, '2024-04-30T23:30:00Z', '2024-04-30 20:00:00-05:00'),
  (202, 1, 0, '2024-04-10', '2024-03-20'),
  (203, 1, 0, '2024-03-31 02:30:00', '2024-03-31 03:05:00'),
  (204, 1, 0, '2024-10-27 02:30:00', NULL)"
python3 convert.py 2>&1 > events.ndjson
```
```text
warning: Europe/Berlin skips or repeats 2024-03-31 02:30:00; assuming 2024-03-31 02:30:00+01:00
warning: Europe/Berlin skips or repeats 2024-10-27 02:30:00; assuming 2024-10-27 02:30:00+02:00
```
```sh
cat > node.toml <<END
node.data_dir = "data"
http.listen = "127.0.0.1:8081"
END
phalanx import --config node.toml --module billing.ts events.ndjson
phalanx serve --config node.toml > node.log 2>&1 &
V1=http://127.0.0.1:8081/v1
```
```sh
curl -g -H 'Accept: text/csv' "$V1/views/invoices?id[gte]=201&page[fields]=id,issued_at,paid_at"
```
```text
201,2024-04-30T23:30:00Z,2024-05-01T01:00:00Z
202,2024-04-09T22:00:00Z,2024-03-19T23:00:00Z
203,2024-03-31T01:30:00Z,2024-03-31T01:05:00Z
204,2024-10-27T00:30:00Z,
```
"#;

#[test]
fn tables_become_aggregates_with_the_same_totals() {
    follow_with_example(PAGE, 5);
}

#[test]
fn the_converter_keeps_true_times_and_warns_of_ambiguous_ones() {
    follow_with_example(UNUSUAL_TIMES, 2);
}

fn follow_with_example(page: &str, outputs: usize) {
    let checked = Command::new("sh").args(["-c", CHECK_TOOLS]).output();
    if !checked.is_ok_and(|output| output.status.success()) {
        return skipped("the guide from SQL", "no sqlite3, Python or tzdata");
    }
    let home = temp_dir();
    if harness::sdk::link_packages("the guide from SQL", home.path()).is_none() {
        return;
    }
    let example = repository().join("examples/from-sql");
    for file in ["billing.sql", "convert.py", "billing.ts"] {
        fs::copy(example.join(file), home.path().join(file)).unwrap();
    }
    // Only the queries of views use `-g`.
    follow(page, home.path(), &["curl -g"], outputs);
}
