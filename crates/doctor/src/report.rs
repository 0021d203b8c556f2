//! Runs the checks, and makes the report. The slow checks of the whole cluster are here too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use futures_util::future::{OptionFuture, join_all};
use phalanx_actors::request::Failure;
use phalanx_answers::doctor::{DoctorReport, Finding};
use phalanx_answers::modules::UniqueStatus;
use phalanx_cluster::membership::advice::too_few_shards;
use phalanx_cluster::unique;
use phalanx_erasure::Leftovers;
use phalanx_net::NodeId;
use tokio::time::timeout;

use crate::finding::{self, unchecked};
use crate::member::{self, Digest, MemberReport};
use crate::{Doctor, Server, health, progress, verdict, work};

/// The maximum number of aggregates that one finding lists.
const MAX_NAMED: usize = 20;

type Members = BTreeMap<NodeId, MemberReport>;

/// Checks the cluster. With `health_only`, it runs only the checks that the verdict rests on.
pub async fn report(doctor: &Doctor, server: &dyn Server, health_only: bool) -> DoctorReport {
    let within = match health_only {
        true => health::time_limit(doctor),
        false => doctor.time_limit(),
    };
    let rest = OptionFuture::from((!health_only).then(|| Box::pin(check_rest(doctor, server))));
    let (mut findings, work, progress, rest) = tokio::join!(
        Box::pin(health::check(doctor, server)),
        Box::pin(work::check(doctor, within)),
        Box::pin(progress::check(doctor, server)),
        rest,
    );
    let reasons = [findings.clone(), work.stuck.clone(), work.slow, progress].concat();
    let (verdict, reasons) = verdict::judge(doctor.timeline.mode(), reasons);
    let mut searching = false;
    if let Some((more, is_searching)) = rest {
        findings.extend([work.stuck, more].concat());
        searching = is_searching;
    }
    DoctorReport {
        findings: finding::merged(findings),
        searching,
        verdict,
        reasons,
    }
}

/// Runs the checks that the verdict does not rest on. Returns their findings, and whether the search for erasure
/// leftovers is unfinished.
async fn check_rest(doctor: &Doctor, server: &dyn Server) -> (Vec<Finding>, bool) {
    let ((members, mut findings), search, values, shape) = tokio::join!(
        Box::pin(ask_members(doctor, server)),
        Box::pin(search_leftovers(doctor)),
        Box::pin(of_unique_values(doctor)),
        timeout(doctor.time_limit(), Box::pin(of_topology(doctor))),
    );
    findings.extend(values);
    // Check for damaged storage again, because the search for erasure leftovers may just have found some.
    let damage = health::of_damage(doctor).into_iter();
    findings.extend(damage.map(|it| it.at(doctor.router.node_id())));
    if doctor.is_drill() {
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
    for (store, nodes) in &doctor.views.directory().elsewhere {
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

/// Returns the members' reports and findings. An unresponsive member is a finding too.
async fn ask_members(doctor: &Doctor, server: &dyn Server) -> (Members, Vec<Finding>) {
    let nodes = doctor.member_ids();
    let reports = join_all(nodes.iter().map(|node| member::ask(doctor, server, *node))).await;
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

async fn search_leftovers(doctor: &Doctor) -> Result<Option<Leftovers>, Failure> {
    if !doctor.is_serving() {
        return Ok(Some(Leftovers::default()));
    }
    Box::pin(doctor.leftovers.resume(&doctor.router, doctor.time_limit())).await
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

async fn of_unique_values(doctor: &Doctor) -> Vec<Finding> {
    if !doctor.is_serving() {
        return Vec::new();
    }
    match unique::status(&doctor.router, doctor.time_limit()).await {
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
async fn of_topology(doctor: &Doctor) -> Vec<Finding> {
    let (cluster, zones) = tokio::join!(doctor.manager.cluster(), doctor.manager.zone_advice());
    let shards = too_few_shards(&cluster, doctor.manager.replication_factor());
    let shards = shards.map(|it| finding::TOO_FEW_SHARDS.found(it));
    let zones = zones.iter().map(|it| finding::ZONE_HOLDS_QUORUM.found(it));
    zones.chain(shards).collect()
}
