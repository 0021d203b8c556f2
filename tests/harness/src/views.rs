//! Reads all pages of a view once it has reached given positions.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::client::{self, Entry};
use crate::http::Client;

/// All rows of a view, once it has reached the positions `after`.
pub fn rows(http: &mut Client, view: &str, after: &[String]) -> Vec<Value> {
    let fresh = format!("after={}&wait=9s", after.join(","));
    let mut found = Vec::new();
    let (mut cursor, mut restarts) = (String::new(), 0);
    loop {
        let target = format!("/v1/views/{view}?limit=100&{fresh}{cursor}");
        let answer = http.get(&target);
        let page = answer.json();
        // A rebuild replaced the rows between two pages, so start again.
        if answer.status == 400 && restarts < 2 && page["parameter"] == "cursor" {
            restarts += 1;
            cursor.clear();
            found.clear();
            continue;
        }
        assert_eq!(answer.status, 200, "{target}: {page}");
        found.extend(page["rows"].as_array().expect("rows").iter().cloned());
        match page["next_cursor"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => return found,
        }
    }
}

/// Opens an account in each default shard, and returns the positions, which follow everything stored so far.
pub fn present(http: &mut Client) -> Vec<String> {
    present_among(http, crate::node::SHARDS)
}

/// [`present`] for any number of shards.
pub fn present_among(http: &mut Client, shards: u64) -> Vec<String> {
    let name = format!("probe-{:x}", rand::random::<u64>());
    let open = |shard| client::open(&client::id_among(shards, shard, "account", &name));
    // If the real shard count divides `shards`, probes share shards. `after` accepts only one position per shard.
    let mut newest = BTreeMap::<u64, String>::new();
    for position in (0..shards).map(|shard| client::store(http, &open(shard))) {
        let (shard, _) = position.split_once(':').expect("shard:number");
        newest.insert(shard.parse().expect("a shard"), position);
    }
    newest.into_values().collect()
}

/// The histories of accounts, by id.
pub fn histories(http: &mut Client, accounts: &[String]) -> BTreeMap<String, Vec<Entry>> {
    let history = |id: &String| (id.clone(), client::history(http, id).expect("a history"));
    accounts.iter().map(history).collect()
}

/// The last position in each shard that these histories know of.
pub fn ends(histories: &BTreeMap<String, Vec<Entry>>) -> Vec<String> {
    let mut ends: BTreeMap<&str, u64> = BTreeMap::new();
    for entry in histories.values().flatten() {
        let (shard, number) = entry.position.split_once(':').expect("shard:number");
        let number: u64 = number.parse().expect("a number");
        let end = ends.entry(shard).or_default();
        *end = number.max(*end);
    }
    ends.iter()
        .map(|(shard, number)| format!("{shard}:{number}"))
        .collect()
}

/// The views of accounts must be what folding the histories gives, exactly.
pub fn check_accounts(http: &mut Client, histories: &BTreeMap<String, Vec<Entry>>) -> i64 {
    let after = ends(histories);
    let mut total = 0;
    let rows_of_accounts = rows(http, "accounts", &after);
    assert_eq!(rows_of_accounts.len(), histories.len(), "one row each");
    for row in &rows_of_accounts {
        let id = row["id"].as_str().expect("an id");
        let entries = &histories[id];
        let balance: i64 = entries.iter().map(Entry::balance_change).sum();
        assert_eq!(row["balance_cents"], balance, "{id}");
        assert_eq!(row["sequence_number"], entries.len(), "{id}");
        assert_eq!(row["status"], "open", "{id}");
        total += balance;
    }
    let totals = rows(http, "account_totals", &after);
    let expected = serde_json::json!([{
        "currency": "EUR", "accounts": histories.len(), "balance_cents": total,
    }]);
    assert_eq!(Value::from(totals), expected);
    total
}
