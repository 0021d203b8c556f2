//! What an answer must say of the events that it lacks, and which answers parked events must refuse.

use std::collections::{BTreeMap, BTreeSet};

use harness::cluster::SOON;
use harness::http::{Request, Response};
use harness::wait;
use rand::seq::IndexedRandom as _;
use serde_json::{Value, json};

use super::fold::{self, Charge, VIEWS, View};
use super::operations::Run;
use super::reader::Answer;

/// An export rounds its times.
const ROUNDING_S: f64 = 0.001;

/// Whether the stated lag allows an answer to lack a charge, for its age.
fn is_recent(charge: &Charge, answer: &Answer) -> bool {
    let stated = answer.page["lag"]["seconds"].as_f64().expect("seconds");
    answer.asked.duration_since(charge.time).as_secs_f64() <= stated + ROUNDING_S
}

fn stated(answer: &Answer, member: &str) -> u64 {
    answer.page["lag"][member].as_u64().expect("a number")
}

/// Whether an answer states at least the number, the age and the aggregates of the charges that it lacks.
pub(super) fn counts(answer: &Answer, held: &[&Charge]) -> bool {
    let bills: BTreeSet<&str> = held.iter().map(|it| &*it.bill).collect();
    stated(answer, "events") >= held.len() as u64
        && stated(answer, "dead_letters") >= bills.len() as u64
        && held.iter().all(|it| is_recent(it, answer))
}

/// The positions that an answer has reached by its own lag, if its node had `heard` of the events up to those.
pub(super) fn promised(
    answer: &Answer,
    log: &[Charge],
    heard: &BTreeMap<u64, u64>,
) -> BTreeMap<u64, u64> {
    let reach = |(shard, end): (&u64, &u64)| {
        let old = log.iter().filter(|it| !is_recent(it, answer));
        let old = old.filter(|it| it.position.0 == *shard && it.position.1 <= *end);
        let by_age = old.map(|it| it.position.1).max().unwrap_or(0);
        let by_number = end.saturating_sub(stated(answer, "events"));
        (*shard, by_age.max(by_number))
    };
    heard.iter().map(reach).collect()
}

/// Once the views are at rest, reads each in every way, for all bills, for a partition and for one bill.
pub(super) fn check_refusals(run: &mut Run, log: &[Charge]) {
    for view in VIEWS.iter().filter(|it| it.is_scoped || !run.has_unpurged) {
        let held = fold::held_back(view.name, log, &run.skips, |_| true);
        let (rows, _) = fold::rows(view.name, log, &run.skips, run.rules);
        // Parked bills are rare, so one is drawn on purpose.
        let drawn = [
            held.choose(&mut run.random).copied(),
            log.choose(&mut run.random),
        ];
        for bill in drawn.into_iter().flatten().map(|it| &*it.bill) {
            let node = *run.nodes().choose(&mut run.random).expect("a node");
            let reads = Reads { run, view, node };
            let partition = bill.split_inclusive('!').next().expect("a partition");
            for prefix in ["", partition] {
                let is_concerned = |it: &&Charge| !view.is_scoped || it.bill.starts_with(prefix);
                let is_inside =
                    |row: &&Value| row["id"].as_str().expect("a key").starts_with(prefix);
                let count = rows.iter().filter(is_inside).count();
                reads.check_counts(prefix, count, held.iter().any(is_concerned));
            }
            let row = rows.iter().find(|it| it["id"] == bill);
            let is_parked = held.iter().any(|it| it.bill == bill);
            let may_be_missing = !view.is_scoped && row.is_none() && !held.is_empty();
            reads.check_row(bill, row, is_parked || may_be_missing);
        }
    }
}

struct Reads<'a> {
    run: &'a Run,
    view: &'a View,
    node: u64,
}

impl Reads<'_> {
    fn get(&self, rest: &str) -> Request {
        Request::get(&format!("/v1/views/{}{rest}", self.view.name))
    }

    /// Polls only while the node is not ready, as when a rebuild has just replaced the rows.
    fn expect(&self, request: &Request, is_right: impl Fn(&Response) -> bool) {
        let answer = wait::until("a view answers", SOON, || {
            Some(self.run.cluster.send_once(self.node, request)).filter(|it| it.status != 503)
        });
        assert!(
            is_right(&answer),
            "{}\n{request:?} at node {} after {:?}: {} {}",
            self.run.cluster.logs(),
            self.node,
            self.run.done,
            answer.status,
            answer.text()
        );
    }

    /// The request is refused exactly if `is_refused`, and is always answered under a wide bound on the lag.
    fn expect_unless(
        &self,
        is_refused: bool,
        request: Request,
        is_right: impl Fn(&Response) -> bool,
    ) {
        self.expect(&request, |it| match is_refused {
            true => it.status == 504 && it.code() == "view-behind",
            false => is_right(it),
        });
        self.expect(&request.header("Phalanx-Max-Lag", "1d"), is_right);
    }

    fn check_counts(&self, prefix: &str, count: usize, is_held: bool) {
        let filtered = |rest: &str| self.get(&format!("?id[prefix]={prefix}&{rest}"));
        let total = json!((!is_held).then_some(count));
        self.expect(&filtered("page[count]=true&limit=1"), |it| {
            it.json().get("total") == Some(&total)
        });
        self.expect_unless(is_held, filtered("group[select]=count"), |it| {
            it.status == 200
                && it.json()["groups"][0]["count"].as_u64().unwrap_or(0) == count as u64
        });
        let csv = filtered("page[fields]=id").header("Accept", "text/csv");
        self.expect_unless(is_held, csv, |it| {
            it.status == 200 && it.text().lines().count() == count + 1
        });
    }

    fn check_row(&self, key: &str, row: Option<&Value>, is_held: bool) {
        self.expect_unless(is_held, self.get(&format!("/{key}")), |it| {
            let mut found = it.json();
            found.as_object_mut().expect("an object").remove("lag");
            row.map_or(it.status == 404, |row| found == *row)
        });
    }
}
