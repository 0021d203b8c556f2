//! Draws policies, callers and rows from a seed, and compares each way to read a view with a plain model. Each caller
//! gains its permissions one by one, and no step may take anything away.
//!
//! `PHALANX_PERMISSION_SEEDS` (default 20) says how many seeds run, and `PHALANX_SEED` where they begin. Odd seeds use
//! SQLite, and even ones PostgreSQL.

mod model;
mod reads;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use harness::http::Request;
use harness::live::{self, Live};
use harness::postgres::Postgres;
use harness::sse::Stream;
use harness::{client, number_from_env, report};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use self::model::{Caller, MODULE, Pattern, Permission, draw_rows, text_of};
use self::reads::{Outcome, Read};
use super::{SOON, Secured, block, by, sha256};

const CALLERS: usize = 12;
const CHANGES: &str = "/v1/views/bills/changes";

/// A caller with some of its permissions, and its token.
struct Stage {
    caller: Caller,
    token: String,
}

fn root_policy() -> String {
    format!("[roles.admin]\nallow = ['*']\n{}", block("root", "admin"))
}

fn policy<'a>(stages: impl Iterator<Item = &'a Stage>) -> String {
    let mut policy = root_policy();
    for Stage { caller, token } in stages {
        let (subject, hash, claims) = (caller.subject, sha256(token), caller.claims());
        writeln!(policy, "[roles.{token}]\nallow = {:?}", caller.allow()).unwrap();
        writeln!(policy, "[[tokens]]\nname = '{subject}'\nsha256 = '{hash}'").unwrap();
        writeln!(policy, "roles = ['{token}']\nclaims = {claims}").unwrap();
    }
    policy
}

/// A node with the module and a policy, and the differences from the model that it has shown.
struct Trial {
    site: Secured,
    /// For each caller, its stages.
    callers: Vec<Vec<Stage>>,
    faults: Vec<String>,
}

impl Trial {
    fn start(store: &str, callers: &[Caller]) -> Self {
        let stages = |(number, caller): (usize, &Caller)| {
            let stage = |caller: Caller| Stage {
                token: format!("caller-{number}-stage-{}", caller.permissions.len()),
                caller,
            };
            caller.stages().into_iter().map(stage).collect()
        };
        let callers: Vec<Vec<Stage>> = callers.iter().enumerate().map(stages).collect();
        let site = Secured::with_policy(&policy(callers.iter().flatten()), |setup| {
            setup
                .set("PROJECTIONS__STORE", store)
                .set("CLUSTER__SHARDS", 2)
        });
        let deploy =
            Request::new("PUT", "/v1/modules/bills").header("Content-Type", "text/javascript");
        client::expect_success(&mut site.node.client(), &by("root", deploy.body(MODULE)));
        Self {
            site,
            callers,
            faults: Vec::new(),
        }
    }

    /// Stores the rows, and waits until both stored views have them.
    fn put(&self, rows: &[Value]) {
        let http = &mut self.site.node.client();
        for row in rows {
            let body = json!({"row": row.to_string()}).to_string();
            let put = Request::command("bill", &text_of(&row["id"]), "Put", body);
            let position = client::store(http, &by("root", put.key(&text_of(&row["round"]))));
            for view in ["bills", "copies"] {
                let page = Request::get(&format!("/v1/views/{view}?after={position}&wait=5s"));
                client::expect_success(http, &by("root", page));
            }
        }
    }

    /// The outcome of each read as a request, and then of each but the CSV as a live query.
    fn outcomes<'r>(
        &self,
        token: &str,
        reads: &'r [Read],
    ) -> Vec<(&'static str, &'r Read, Outcome)> {
        let http = &mut self.site.node.client();
        let mut outcomes = Vec::new();
        for read in reads {
            let answer = http.send(&read.request().bearer(token));
            outcomes.push(("GET", read, read.outcome(&answer)));
        }
        let followed = || reads.iter().filter(|it| !matches!(it, Read::Csv));
        let queries: Value = followed().map(|it| (it.path(), it.path())).collect();
        let request = live::request(&queries, &json!({})).bearer(token);
        let mut live = Live::send(self.site.node.address, &request);
        for read in followed() {
            let seen = live.until(&read.path(), |seen| {
                seen["result"].is_object()
                    || seen["problem"]["status"]
                        .as_u64()
                        .is_some_and(|it| it < 500)
            });
            let outcome = match &seen["result"] {
                Value::Null => Outcome::of_problem(&seen["problem"]),
                result => read.outcome_of_result(result),
            };
            outcomes.push(("live", read, outcome));
        }
        outcomes
    }

    fn check_reads(&mut self, rows: &[Value]) {
        let reads = Read::all(rows);
        for stages in &self.callers {
            let mut earlier: Vec<Outcome> = Vec::new();
            for Stage { caller, token } in stages {
                let outcomes = self.outcomes(token, &reads);
                for (index, (way, read, outcome)) in outcomes.iter().enumerate() {
                    let said = || format!("{caller}: {way} {read:?} gives {outcome:?}");
                    let expected = read.expected(caller, rows);
                    if !outcome.fits(read, expected.as_ref()) {
                        self.faults.push(format!("{}, not {expected:?}", said()));
                    }
                    if let Some(before) = earlier.get(index).filter(|it| !outcome.keeps(it)) {
                        let fault =
                            format!("{}, but {before:?} without the last permission", said());
                        self.faults.push(fault);
                    }
                }
                earlier = outcomes.into_iter().map(|(.., outcome)| outcome).collect();
            }
        }
    }

    /// Replaces the rows while every caller follows the changes. Then revokes the tokens, which ends the streams.
    fn check_changes(&mut self, before: &[Value], after: &[Value]) {
        let mut streams = Vec::new();
        for Stage { caller, token } in self.callers.iter().flatten() {
            let request = Request::get(CHANGES).bearer(token);
            match Stream::try_send(self.site.node.address, &request) {
                Ok(mut stream) if caller.may_ask("bills") => {
                    assert_eq!(stream.told().kind, "reset");
                    streams.push((caller, stream, expected_changes(caller, before, after)));
                }
                Err(refusal)
                    if !caller.may_ask("bills") && refusal.to_string().contains(" 403 ") => {}
                other => self
                    .faults
                    .push(format!("{caller}: changes give {:?}", other.map(drop))),
            }
        }
        self.put(after);
        let mut told = Vec::new();
        for (_, stream, expected) in &mut streams {
            let messages = stream.events(expected.len());
            told.push(
                messages
                    .iter()
                    .flat_map(changes_in)
                    .collect::<BTreeSet<_>>(),
            );
        }
        fs::write(&self.site.policy, root_policy()).unwrap();
        for ((caller, mut stream, expected), mut told) in streams.into_iter().zip(told) {
            let rest = stream.drain(SOON).into_iter();
            let rest = rest.filter(|it| it.kind == "change");
            told.extend(rest.flat_map(|it| changes_in(&it.json())));
            if told != expected {
                let fault = format!("{caller}: changes give {told:?}, not {expected:?}");
                self.faults.push(fault);
            }
        }
    }

    #[track_caller]
    fn assert_no_faults(&self, what: &str, rows: &[Value]) {
        let (count, first) = (self.faults.len(), &self.faults[..self.faults.len().min(30)]);
        let rows = json!(rows);
        assert!(
            first.is_empty(),
            "{what}: {count} differences from the model:\n{}\nrows: {rows}",
            first.join("\n")
        );
    }
}

/// The keys that a change stream must name, each with whether its row has left the caller's sight.
fn expected_changes(
    caller: &Caller,
    before: &[Value],
    after: &[Value],
) -> BTreeSet<(String, bool)> {
    let change = |(before, after): (&Value, &Value)| {
        let (saw, sees) = (caller.sees("bills", before), caller.sees("bills", after));
        (saw || sees).then(|| (text_of(&after["id"]), !sees))
    };
    before.iter().zip(after).filter_map(change).collect()
}

fn changes_in(message: &Value) -> Vec<(String, bool)> {
    let rows = message["rows"].as_array().into_iter().flatten();
    rows.map(|row| (text_of(&row["key"]), row["removed"] == true))
        .collect()
}

fn check(what: &str, store: &str, callers: &[Caller], [before, after]: &[Vec<Value>; 2]) {
    let mut trial = Trial::start(store, callers);
    trial.put(before);
    trial.check_reads(before);
    trial.assert_no_faults(what, before);
    trial.check_changes(before, after);
    trial.assert_no_faults(what, after);
}

/// A new PostgreSQL database, as a value of `projections.store`.
fn postgres() -> Option<String> {
    let server = Postgres::shared();
    let server = server.inspect_err(|why| harness::skipped("permissions in PostgreSQL", why));
    server.ok().map(|it| it.url(&it.database()))
}

#[test]
fn every_way_to_read_shows_what_the_model_shows_and_no_permission_takes_anything_away() {
    let first = number_from_env("PHALANX_SEED", rand::random::<u32>().into());
    let count = number_from_env("PHALANX_PERMISSION_SEEDS", 20);
    for seed in first..first + count {
        let what = format!("PHALANX_SEED={seed} PHALANX_PERMISSION_SEEDS=1");
        report(&format!("SEED: the permissions' oracle: {what}"));
        let rng = &mut StdRng::seed_from_u64(seed);
        let callers: Vec<Caller> = (0..CALLERS).map(|_| Caller::draw(rng)).collect();
        let rows = [0, 1].map(|round| draw_rows(rng, round));
        let store = seed.is_multiple_of(2).then(postgres).flatten();
        check(&what, store.as_deref().unwrap_or("sqlite"), &callers, &rows);
    }
}

/// Checks one caller in both stores, with `fields` in the first row.
fn check_case(subject: &'static str, filters: &[(&'static str, Pattern)], fields: &Value) {
    let permission = |filter: &(&'static str, Pattern)| Permission {
        view: "*",
        filter: Some(filter.clone()),
    };
    let callers = [Caller {
        subject,
        permissions: filters.iter().map(permission).collect(),
    }];
    let rng = &mut StdRng::seed_from_u64(0);
    let mut rows = [0, 1].map(|round| draw_rows(rng, round));
    json_patch::merge(&mut rows[0][0], fields);
    check("SQLite", "sqlite", &callers, &rows);
    if let Some(store) = postgres() {
        check("PostgreSQL", &store, &callers, &rows);
    }
}

#[test]
fn a_payee_who_may_also_read_as_a_payer_can_filter_by_another_payer() {
    let filters = [("payee", Pattern::Subject), ("payer", Pattern::Subject)];
    check_case("ada", &filters, &json!({"payer": "zoe", "payee": "ada"}));
}

#[test]
fn a_claim_matches_an_integer_only_as_its_canonical_text() {
    let filters = [
        ("branch", Pattern::Claim(vec!["007"])),
        ("branch", Pattern::Prefix("7")),
        ("branch", Pattern::Text("7")),
    ];
    check_case("ada", &filters, &json!({"branch": 7}));
}
