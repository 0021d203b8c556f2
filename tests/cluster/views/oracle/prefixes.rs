//! Decides whether an answer is what one version of the code gives for some prefix of each shard.
//!
//! A page's *digest* is the sum of its rows' digests, so each shard contributes independently. That takes one
//! replay per shard, not one per combination of prefixes.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use serde_json::{Value, json};

use super::fold::{Charge, Fold, Skips};
use super::reader::{Answer, is_read};
use super::rules::Rules;

/// What the answers during one operation may come from.
#[derive(Clone)]
pub(super) struct Prefixes<'a> {
    /// Ordered by position. It lacks erased bills, so their rows are ignored.
    pub(super) log: &'a [Charge],
    /// The position in each shard that every answer has reached.
    pub(super) reached: BTreeMap<u64, u64>,
    /// The versions of the code, oldest first.
    pub(super) codes: Vec<Rules>,
    /// The skipped events after and before the operation, which skips at most one per view.
    pub(super) skips: [&'a Skips; 2],
    pub(super) erased: &'a BTreeSet<String>,
}

impl Prefixes<'_> {
    /// Finds an answer that no code version and no combination of prefixes explains.
    pub(super) fn unexplained<'b>(
        &self,
        view: &'static str,
        answers: &'b [Answer],
    ) -> Option<&'b Answer> {
        let mut own: Vec<&Answer> = answers.iter().filter(|it| it.view == view).collect();
        own.dedup_by(|one, other| one.page["rows"] == other.page["rows"]);
        let mut open: BTreeMap<i64, &Answer> = own
            .into_iter()
            .map(|it| (self.page_digest(it), it))
            .collect();
        let mut tried = BTreeSet::new();
        for rules in self.codes.iter().rev() {
            for skips in self.skips {
                if open.is_empty() || !tried.insert((rules.factor(view), rules.upcaster, skips)) {
                    continue;
                }
                let shards = self
                    .log
                    .chunk_by(|one, next| one.position.0 == next.position.0);
                let shards: Vec<_> = shards
                    .map(|it| self.shard_digests(view, it, skips, *rules))
                    .collect();
                let (left, right) = shards.split_at(shards.len() / 2);
                let (left, right) = (sums(left), sums(right));
                open.retain(|digest, _| {
                    !left
                        .iter()
                        .any(|it| right.contains(&digest.wrapping_sub(*it)))
                });
            }
        }
        open.into_values().next()
    }

    pub(super) fn has_erased_rows(&self, answer: &Answer) -> bool {
        let mut rows = answer.page["rows"].as_array().expect("rows").iter();
        rows.any(|row| self.is_erased(row))
    }

    fn is_erased(&self, row: &Value) -> bool {
        let bill = row["id"].as_str().and_then(|id| id.split('/').next());
        self.erased.contains(bill.expect("a key"))
    }

    fn page_digest(&self, answer: &Answer) -> i64 {
        assert!(answer.page["next_cursor"].is_null(), "{}", answer.page);
        let rows = answer.page["rows"].as_array().expect("rows").iter();
        rows.filter(|row| !self.is_erased(row))
            .map(|row| row_digest(answer.view, row))
            .fold(0, i64::wrapping_add)
    }

    /// What each possible prefix of one shard contributes.
    fn shard_digests(
        &self,
        view: &'static str,
        charges: &[Charge],
        skips: &Skips,
        rules: Rules,
    ) -> BTreeSet<i64> {
        let (mut fold, mut rows) = (Fold::new(view, skips, rules), BTreeMap::new());
        let (mut digest, mut digests) = (0_i64, BTreeSet::new());
        for charge in charges {
            let (shard, number) = charge.position;
            if number > self.reached[&shard] {
                digests.insert(digest);
            }
            // Each original bill begins with a charge of 1 in version 1.
            let is_upcast = charge.sequence == 1 && !charge.bill.ends_with('x');
            let amount = if is_upcast {
                rules.upcaster
            } else {
                charge.amount
            };
            for (key, row) in fold.apply(charge, amount) {
                let new = row_digest(view, &row);
                let old = rows.insert(key, new).unwrap_or(0);
                digest = digest.wrapping_add(new).wrapping_sub(old);
            }
        }
        digests.insert(digest);
        digests
    }
}

fn row_digest(view: &str, row: &Value) -> i64 {
    let hash =
        |value: &Value| BuildHasherDefault::<DefaultHasher>::default().hash_one(value) as i64;
    match view {
        _ if row.is_null() || !is_read(view, row) => 0,
        // All shards add to such a row, so its digest must be linear in the total.
        "person_totals" => hash(&row["id"]).wrapping_mul(row["total"].as_i64().expect("a total")),
        _ => hash(row),
    }
}

/// Every sum of one digest from each shard.
fn sums(shards: &[BTreeSet<i64>]) -> BTreeSet<i64> {
    let mut sums = BTreeSet::from([0_i64]);
    for digests in shards {
        for sum in std::mem::take(&mut sums) {
            sums.extend(digests.iter().map(|it| it.wrapping_add(sum)));
        }
    }
    sums
}

#[test]
fn only_one_code_over_a_prefix_of_each_shard_explains_an_answer() {
    let charge = |shard: u64, number: u64, amount: i64| Charge {
        bill: format!("b{shard}"),
        sequence: number,
        position: (shard, number),
        person: "ada".to_owned(),
        amount,
        time: jiff::Timestamp::UNIX_EPOCH,
    };
    let log = [
        charge(0, 2, 100),
        charge(0, 3, 1),
        charge(0, 4, 2),
        charge(1, 2, 20),
    ];
    let (skips, erased) = (Skips::new(), BTreeSet::new());
    let in_cents = Rules {
        totals_handler: 100,
        ..Rules::FIRST
    };
    let prefixes = Prefixes {
        log: &log,
        reached: BTreeMap::from([(0, 2), (1, 0)]),
        codes: vec![Rules::FIRST, in_cents],
        skips: [&skips, &skips],
        erased: &erased,
    };
    let explains = |view: &'static str, rows: Value| {
        let answers = [Answer {
            view,
            node: 1,
            page: json!({"rows": rows}),
            asked: jiff::Timestamp::UNIX_EPOCH,
            heard: None,
        }];
        prefixes.unexplained(view, &answers).is_none()
    };
    // The two bills' totals: four valid cases, two that mix code versions, a gap, and a prefix that is too short.
    for (first, second, is_right) in [
        (100, 20, true),
        (101, 0, true),
        (10_100, 0, true),
        (10_300, 2000, true),
        (200, 0, false),
        (103, 2000, false),
        (102, 20, false),
        (0, 20, false),
    ] {
        let row = |id: &str, total: i64| json!({"id": id, "total": total});
        let mut bills = vec![row("b0", first), row("b1", second)];
        bills.retain(|it| it["total"] != 0);
        let people = vec![row("ada", first + second)];
        let found = (
            explains("bill_totals", bills.into()),
            explains("person_totals", people.into()),
        );
        assert_eq!(found, (is_right, is_right), "{first}, {second}");
    }
}
