//! The checks for faults that would page an operator. They read no log, so the console can poll them.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use phalanx_actors::replay::ports::{DiskSpace, Journal as _};
use phalanx_answers::erasure::Obstacle;
use phalanx_cluster::clock::MAX_SKEW;
use phalanx_net::NodeId;
use phalanx_net::status::{MemberState, ShardView};
use tokio::time::timeout;

use super::finding::{self, Finding, unchecked};
use super::{Doctor, has_backup, is_serving, sources, standby};
use crate::api::admin::activity;
use crate::api::app::App;
use crate::api::inbox::refusals::Refused;

/// The internal path that members query. No route serves it to clients.
pub(super) const MEMBER_PATH: &str = "/members/health";
const MAX_DURATION: Duration = Duration::from_secs(5);
/// The disk counts as nearly full when its free space is below this multiple of the journal's disk reserve.
/// Views are not rebuilt below that threshold.
const MIN_FREE_RESERVES: u64 = 3;
const MIN_CERTIFICATE_LIFE: SignedDuration = SignedDuration::from_hours(14 * 24);
/// Shorter outages of a sink or endpoint are ignored as likely restarts.
const MAX_OUTAGE_S: f64 = 60.0;

pub(super) fn time_limit(app: &App) -> Duration {
    super::time_limit(app).min(MAX_DURATION)
}

pub(super) async fn check(app: &App) -> Vec<Finding> {
    let within = time_limit(app);
    let ask = |node| ask_member(app, node, within);
    let (members, replicas, stalled, sinks, purges, standbys) = tokio::join!(
        join_all(super::member_ids(app).into_iter().map(ask)),
        Box::pin(of_replicas(app)),
        Box::pin(sources::check_health(app, within)),
        timeout(within, Box::pin(of_sinks(app))),
        timeout(within, Box::pin(of_purges(app, within))),
        // The inner timeout is shorter, so that the check still returns a status if the backup store hangs.
        timeout(within, Box::pin(standby::check(app, within / 2))),
    );
    let mut findings = [members.concat(), replicas, stalled].concat();
    for (what, found) in [
        ("the subscriptions", sinks),
        ("the purges", purges),
        ("the standbys", standbys),
    ] {
        findings.extend(found.unwrap_or_else(|_| vec![unchecked(what, "timed out")]));
    }
    findings
}

async fn ask_member(app: &App, node: NodeId, within: Duration) -> Vec<Finding> {
    let findings = match node == app.node_id {
        true => examine(app),
        false => activity::ask(app, node, MEMBER_PATH, within).await,
    };
    let findings = findings.unwrap_or_else(|| vec![finding::unchecked_member()]);
    findings.into_iter().map(|it| it.at(node)).collect()
}

/// Runs the health checks on this member.
pub(super) fn examine(app: &App) -> Option<Vec<Finding>> {
    let doctor = app.doctor.as_ref()?;
    let mut findings = of_gauges(&app.prometheus.render(), app.router.now());
    findings.extend(of_damage(app, doctor));
    findings.extend(of_disk(doctor));
    let refusals = app.inbox_refusals.recent(Instant::now());
    findings.extend(refusals.iter().map(of_refusals));
    let skew = doctor.clock.skew();
    if skew.abs() > MAX_SKEW {
        let side = if skew.is_positive() {
            "ahead of"
        } else {
            "behind"
        };
        let seconds = skew.abs().as_secs_f64();
        let detail = format!(
            "this node's clock is {seconds:.0} s {side} the cluster time, which events and timers use"
        );
        findings.push(finding::CLOCK_SKEW.found(detail));
    }
    Some(findings)
}

pub(super) fn of_damage(app: &App, doctor: &Doctor) -> Vec<Finding> {
    let damage = (0..app.router.shards()).filter_map(|it| doctor.journal.known_damage(it));
    damage.map(|it| finding::DAMAGED.found(it)).collect()
}

fn of_refusals(refused: &Refused) -> Finding {
    let (inbox, count, since) = (&refused.inbox, refused.count, refused.since);
    let problem = refused.code.describe();
    let (status, code) = (problem.status.as_u16(), problem.name);
    finding::WEBHOOKS_REFUSED.found(format!(
        "the inbox `{inbox}` has refused webhooks with {status} `{code}` ({count} in total since {since:.0})"
    ))
}

fn of_disk(doctor: &Doctor) -> Option<Finding> {
    let DiskSpace {
        free_bytes,
        reserve_bytes,
    } = doctor.journal.disk_space()?;
    let (free, reserve) = (free_bytes >> 20, reserve_bytes >> 20);
    let detail =
        format!("{free} MiB are free on the disk, and commands need more than {reserve} MiB");
    if doctor.journal.is_full() {
        return Some(finding::DISK_FULL.found(detail));
    }
    (free_bytes / MIN_FREE_RESERVES < reserve_bytes)
        .then(|| finding::DISK_NEARLY_FULL.found(detail))
}

/// Finds expiring certificates and failing calls in this node's metrics. It parses the Prometheus text
/// format, because the metrics recorder has no other output.
fn of_gauges(text: &str, now: Timestamp) -> Vec<Finding> {
    let check = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let setting = match name {
            "phalanx_tls_certificate_expiry_timestamp_seconds" => "transport.tls",
            "phalanx_http_certificate_expiry_timestamp_seconds" => "http.tls",
            "phalanx_call_breaker_open_seconds" if value.parse::<f64>().ok()? > MAX_OUTAGE_S => {
                let call = activity::label(labels, "call=\"");
                let detail = format!("the call `{call}` has been failing for over a minute");
                return Some(finding::CALL_FAILING.found(detail));
            }
            _ => return None,
        };
        let expiry = Timestamp::from_second(value.parse().ok()?).ok()?;
        let detail = format!("the certificate of `[{setting}]` is valid only until {expiry}");
        let is_near = expiry.duration_since(now) < MIN_CERTIFICATE_LIFE;
        is_near.then(|| finding::CERTIFICATE_EXPIRING.found(detail))
    };
    text.lines().filter_map(check).collect()
}

async fn of_replicas(app: &App) -> Vec<Finding> {
    if !app.router.has_peers() {
        return Vec::new();
    }
    let (cluster, shards) = tokio::join!(app.manager.cluster(), app.manager.shards());
    let (me, mut findings) = (app.node_id, Vec::new());
    for member in cluster
        .members
        .iter()
        .filter(|it| !app.manager.reaches(it.id))
    {
        let state = match member.state {
            MemberState::Refused => "is refused",
            _ => "does not answer",
        };
        let reason = member.reason.as_deref().unwrap_or("no connection");
        let detail = format!("seen from node {me}, the member {state}: {reason}");
        findings.push(finding::MEMBER_DOWN.found(detail).at(member.id));
    }
    let numbers = |is_affected: &dyn Fn(&ShardView) -> bool| {
        let affected = shards
            .iter()
            .filter(|it| !it.voters.is_empty() && is_affected(it));
        Some(Vec::from_iter(affected.map(|it| it.shard))).filter(|it| !it.is_empty())
    };
    let reached = |it: &ShardView| {
        it.voters
            .iter()
            .filter(|it| app.manager.reaches(**it))
            .count()
    };
    if let Some(shards) = numbers(&|it| 2 * reached(it) <= it.voters.len()) {
        let detail =
            format!("node {me} cannot reach a majority of the voters of the shards {shards:?}");
        findings.push(finding::QUORUM_LOST.found(detail));
    }
    let factor = app.manager.replication_factor();
    if let Some(shards) = numbers(&|it| it.voters.len() < factor) {
        let detail = format!("the shards {shards:?} have fewer than {factor} replicas");
        findings.push(finding::UNDER_REPLICATED.found(detail));
    }
    findings
}

async fn of_sinks(app: &App) -> Vec<Finding> {
    let Some(outbox) = app.outbox.as_ref().filter(|_| is_serving(app)) else {
        return Vec::new();
    };
    let mut failing = match outbox.operations.list(None).await {
        Ok(subscriptions) => subscriptions,
        Err(error) => return vec![unchecked("the subscriptions", error)],
    };
    failing.retain(|it| it.blocked_seconds() > MAX_OUTAGE_S);
    let findings = failing.iter().map(|it| {
        let detail = format!(
            "the sink of the subscription `{}` is failing, and a message has waited for over a minute",
            it.name
        );
        finding::SINK_FAILING.found(detail).about(&it.name)
    });
    findings.collect()
}

async fn of_purges(app: &App, within: Duration) -> Vec<Finding> {
    if !has_backup(app) || !is_serving(app) {
        return Vec::new();
    }
    let obstacles = match phalanx_erasure::progress(&app.router, within).await {
        Ok(progress) => progress.waiting_for.into_iter(),
        Err(failure) => return vec![unchecked("the purges", failure)],
    };
    let of_obstacle = |it: Obstacle| match it {
        Obstacle::Timeline(_) => Some(finding::PURGE_WAITS_FOR_TIMELINE.found(format!(
            "a purge is blocked because the backup's folder `{it}` may hold erased data"
        ))),
        Obstacle::Standby(timeline) => Some(finding::PURGE_WAITS_FOR_STANDBY.found(format!(
            "a purge is blocked because the standby with timeline {timeline} may hold erased data"
        ))),
        _ => None,
    };
    obstacles.filter_map(of_obstacle).collect()
}
