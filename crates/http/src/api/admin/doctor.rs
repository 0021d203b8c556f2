//! `GET /v1/doctor`: whether the cluster is fit for production.
//!
//! Each member checks itself, and shard leaders report on the data, so every node gives the same result.
//! Invariants: a check that cannot run is a finding; the verdict rests on the same checks with and without
//! `health_only`; what passes by itself is a reason for the verdict, but never a finding.

mod finding;
mod health;
mod member;
mod progress;
mod sources;
mod standby;
mod verdict;
mod views;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use axum::extract::State;
use futures_util::future::{OptionFuture, join_all};
use http::Uri;
use phalanx_actors::request::Failure;
use phalanx_answers::modules::UniqueStatus;
use phalanx_base::timeline::Mode;
use phalanx_cluster::membership::advice::too_few_shards;
use phalanx_cluster::unique::{self};
use phalanx_erasure::Leftovers;
use phalanx_net::NodeId;
use serde_json::json;
use tokio::time::timeout;

use self::finding::unchecked;
pub use self::finding::{DoctorReport, Finding};
pub use self::member::Doctor;
pub(crate) use self::member::answer_member;
use self::member::{Digest, MemberReport};
pub use self::verdict::{Reason, Verdict};
use crate::api::Endpoint;
use crate::api::app::App;
use crate::api::extract::AppState;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered};
use crate::routes::operation::{self, Tag};
use crate::routes::{NodeRole, Permission};

/// The time limit of a doctor request. It is shorter than the timeouts of the CLI and the console.
const MAX_DURATION: Duration = Duration::from_secs(10);
/// The maximum number of aggregates that one finding lists.
const MAX_NAMED: usize = 20;

type Members = BTreeMap<NodeId, MemberReport>;

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/doctor", answer)
            .access(Permission::Operate, NodeRole::Any)
            .describe(
                "readDoctor",
                Tag::OPERATION,
                "Check whether the cluster is fit for production",
            )
            .parameters([operation::query(
                "health_only",
                "Run only the quick checks: those for the verdict, and for faults that would page an operator.",
                json!({"type": "boolean"}),
            )])
            .reply::<DoctorReport>(200, "The verdict, and the findings with their remedies.")
            .problems(&[400, 404]),
    ]
}

async fn answer(State(app): AppState, uri: Uri) -> Answered {
    let [health_only] = query::parse(uri.query(), ["health_only"])?;
    let health_only = health_only.map_or(Ok(false), |it| query::boolean("health_only", &it))?;
    let missing = || {
        Problem::new(
            Code::NotFound,
            "this HTTP server runs without a Phalanx node",
        )
    };
    let doctor = app.doctor.as_ref().ok_or_else(missing)?;
    let within = match health_only {
        true => health::time_limit(&app),
        false => time_limit(&app),
    };
    let rest = OptionFuture::from((!health_only).then(|| Box::pin(check_rest(&app, doctor))));
    let (mut findings, work, progress, rest) = tokio::join!(
        Box::pin(health::check(&app)),
        Box::pin(work::check(&app, within)),
        Box::pin(progress::check(&app)),
        rest,
    );
    let reasons = [findings.clone(), work.stuck.clone(), work.slow, progress].concat();
    let (verdict, reasons) = verdict::judge(app.timeline.mode(), reasons);
    let mut searching = false;
    if let Some((more, is_searching)) = rest {
        findings.extend([work.stuck, more].concat());
        searching = is_searching;
    }
    rendered(&DoctorReport {
        findings: Finding::merged(findings),
        searching,
        verdict,
        reasons,
    })
}

/// Runs the checks that the verdict does not rest on. Returns their findings, and whether the search for erasure
/// leftovers is unfinished.
async fn check_rest(app: &App, doctor: &Doctor) -> (Vec<Finding>, bool) {
    let ((members, mut findings), search, values, shape) = tokio::join!(
        Box::pin(ask_members(app)),
        Box::pin(search_leftovers(app, doctor)),
        Box::pin(of_unique_values(app)),
        timeout(time_limit(app), Box::pin(of_topology(app))),
    );
    findings.extend(values);
    // Check for damaged storage again, because the search for erasure leftovers may just have found some.
    let damage = health::of_damage(app, doctor).into_iter();
    findings.extend(damage.map(|it| it.at(app.node_id)));
    if is_drill(app) {
        findings.push(
            finding::DRILL.found("this cluster was made with --drill, so it writes no backup"),
        );
    }
    findings.extend(shape.unwrap_or_else(|_| vec![unchecked("the zones", "timed out")]));
    match &search {
        Ok(Some(leftovers)) => findings.extend(of_erasures(leftovers)),
        Ok(None) => findings.push(unchecked(
            "the erasures",
            "the search for leftover data of erased aggregates has not finished",
        )),
        Err(failure) => findings.push(unchecked("the erasures", failure)),
    }
    let searching = matches!(search, Ok(None));
    if let Some(groups) = differences(&members, |it| Some(it.auth)) {
        let detail = format!("`[auth]` differs between the nodes {groups}");
        findings.push(finding::AUTH_DIFFERS.found(detail));
    }
    if let Some(groups) = differences(&members, |it| it.policy) {
        let detail = format!("the policy differs between the nodes {groups}");
        findings.push(finding::POLICY_DIFFERS.found(detail));
    }
    for (store, nodes) in &app.views.directory().elsewhere {
        if !members.values().any(|it| it.stores.contains(store)) {
            let detail = format!("no reachable member has the store `{store}` open");
            findings.push(Finding {
                nodes: nodes.clone(),
                ..finding::STORE_NOT_KEPT.found(detail)
            });
        }
    }
    (findings, searching)
}

/// Whether the cluster is a restore drill, which is deliberately paused and has no backup.
fn is_drill(app: &App) -> bool {
    app.backup
        .as_ref()
        .is_some_and(|it| it.timeline().is_drill())
}

/// False on a standby or a sealed cluster. Those run no effects, subscriptions, sources, unique-value backfills or
/// purges, so the checks for them are skipped.
fn is_serving(app: &App) -> bool {
    app.timeline.mode() == Mode::Serving
}

fn has_backup(app: &App) -> bool {
    app.backup.as_ref().is_some_and(|it| it.url().is_some())
}

fn time_limit(app: &App) -> Duration {
    app.limits.answer_within().min(MAX_DURATION)
}

fn member_ids(app: &App) -> BTreeSet<NodeId> {
    let members = app.manager.member_ids().into_iter();
    members.chain([app.node_id]).collect()
}

/// Returns the members' reports and findings. An unresponsive member is a finding too.
async fn ask_members(app: &App) -> (Members, Vec<Finding>) {
    let nodes = member_ids(app);
    let reports = join_all(nodes.iter().map(|node| member::ask(app, *node))).await;
    let (mut members, mut findings) = (Members::new(), Vec::new());
    for (node, report) in nodes.into_iter().zip(reports) {
        if let Some(mut report) = report {
            findings.extend(report.findings.drain(..).map(|it| it.at(node)));
            members.insert(node, report);
        } else {
            findings.push(finding::unchecked_member().at(node));
        }
    }
    (members, findings)
}

/// If the members' digests differ, groups the members by digest, as in `[1, 2] and [3]`.
fn differences(members: &Members, digest: fn(&MemberReport) -> Option<Digest>) -> Option<String> {
    let mut groups: BTreeMap<Digest, Vec<NodeId>> = BTreeMap::new();
    for (node, report) in members {
        if let Some(digest) = digest(report) {
            groups.entry(digest).or_default().push(*node);
        }
    }
    let mut groups: Vec<String> = groups.values().map(|it| format!("{it:?}")).collect();
    groups.sort();
    (groups.len() > 1).then(|| groups.join(" and "))
}

async fn search_leftovers(app: &App, doctor: &Doctor) -> Result<Option<Leftovers>, Failure> {
    if !is_serving(app) {
        return Ok(Some(Leftovers::default()));
    }
    Box::pin(doctor.leftovers.resume(&app.router, time_limit(app))).await
}

fn of_erasures(leftovers: &Leftovers) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(names) = named(&leftovers.refused) {
        let detail = format!("some aggregates refused to be erased, including {names}");
        findings.push(finding::ERASURE_REFUSED.found(detail));
    }
    if let Some(names) = named(&leftovers.claim_holders) {
        let detail = format!("erased aggregates still hold claims, including {names}");
        findings.push(finding::CLAIM_OF_ERASED.found(detail));
    }
    findings
}

fn named(aggregates: &BTreeSet<impl Display>) -> Option<String> {
    let first = aggregates.iter().take(MAX_NAMED);
    let names: Vec<String> = first.map(|it| format!("`{it}`")).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

async fn of_unique_values(app: &App) -> Vec<Finding> {
    if !is_serving(app) {
        return Vec::new();
    }
    match unique::status(&app.router, time_limit(app)).await {
        Ok(all) => all.iter().flat_map(of_unique_type).collect(),
        Err(failure) => vec![unchecked("the unique values", failure)],
    }
}

fn of_unique_type(status: &UniqueStatus) -> Vec<Finding> {
    let (kind, mut findings) = (&status.aggregate_type, Vec::new());
    if !status.takes_values {
        findings.push(finding::UNIQUE_UNFINISHED.found(format!(
            "`{kind}` accepts no new unique values until its existing aggregates are indexed. Unfinished shards: \
             {:?}; aggregates checked: {}",
            status.unfinished_shards, status.checked
        )));
    }
    if !status.duplicates.is_empty() {
        let first = status.duplicates.iter().take(MAX_NAMED);
        let pairs = first.map(|it| format!("`{}` ({})", it.ids.join("` and `"), it.unique));
        let pairs = Vec::from_iter(pairs).join(", ");
        let detail = format!("aggregates of `{kind}` share unique values, including {pairs}");
        findings.push(finding::UNIQUE_DUPLICATES.found(detail));
    }
    if let Some(ids) = named(&status.unreadable) {
        let detail = format!(
            "cannot compute the unique values of some `{kind}` aggregates, including {ids}"
        );
        findings.push(finding::UNIQUE_UNREADABLE.found(detail));
    }
    findings
}

/// Findings about zones and the shard count.
async fn of_topology(app: &App) -> Vec<Finding> {
    let (cluster, zones) = tokio::join!(app.manager.cluster(), app.manager.zone_advice());
    let shards = too_few_shards(&cluster, app.manager.replication_factor());
    let shards = shards.map(|it| finding::TOO_FEW_SHARDS.found(it));
    let zones = zones.iter().map(|it| finding::ZONE_HOLDS_QUORUM.found(it));
    zones.chain(shards).collect()
}
