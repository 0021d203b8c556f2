//! The checks for faults that would page an operator. They read no log, so the console can poll them.

use std::time::Duration;

use futures_util::future::join_all;
use jiff::{SignedDuration, Timestamp};
use phalanx_actors::replay::ports::{DiskSpace, Journal as _};
use phalanx_answers::doctor::Finding;
use phalanx_answers::erasure::Obstacle;
use phalanx_cluster::clock::MAX_SKEW;
use phalanx_net::NodeId;
use phalanx_net::status::{MemberState, ShardView};
use tokio::time::timeout;

use crate::finding::{self, unchecked};
use crate::{Doctor, RefusedWebhooks, Server, sources, standby};

/// The internal path that members query. No route serves it to clients.
pub(crate) const MEMBER_PATH: &str = "/members/health";
const MAX_DURATION: Duration = Duration::from_secs(5);
/// The disk counts as nearly full when its free space is below this multiple of the journal's disk reserve.
/// Views are not rebuilt below that threshold.
const MIN_FREE_RESERVES: u64 = 3;
const MIN_CERTIFICATE_LIFE: SignedDuration = SignedDuration::from_hours(14 * 24);
/// Shorter outages of a sink or endpoint are ignored as likely restarts.
const MAX_OUTAGE: Duration = Duration::from_mins(1);

pub(crate) fn time_limit(doctor: &Doctor) -> Duration {
    doctor.time_limit().min(MAX_DURATION)
}

pub(crate) async fn check(doctor: &Doctor, server: &dyn Server) -> Vec<Finding> {
    let within = time_limit(doctor);
    let ask = |node| ask_member(doctor, server, node, within);
    let (members, replicas, stalled, sinks, purges, standbys) = tokio::join!(
        join_all(doctor.member_ids().into_iter().map(ask)),
        Box::pin(of_replicas(doctor)),
        Box::pin(sources::check_health(doctor, within)),
        timeout(within, Box::pin(of_sinks(doctor))),
        timeout(within, Box::pin(of_purges(doctor, within))),
        // The inner timeout is shorter, so that the check still returns a status if the backup store hangs.
        timeout(within, Box::pin(standby::check(doctor, within / 2))),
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

async fn ask_member(
    doctor: &Doctor,
    server: &dyn Server,
    node: NodeId,
    within: Duration,
) -> Vec<Finding> {
    let findings = match node == doctor.router.node_id() {
        true => Some(examine(doctor, server)),
        false => doctor.queries.get_json(node, MEMBER_PATH, within).await,
    };
    let findings = findings.unwrap_or_else(|| vec![finding::unchecked_member()]);
    findings.into_iter().map(|it| it.at(node)).collect()
}

/// Runs the health checks on this member.
pub(crate) fn examine(doctor: &Doctor, server: &dyn Server) -> Vec<Finding> {
    let mut findings = of_certificates(doctor);
    for call in doctor.breakers.open_longer_than(MAX_OUTAGE) {
        let detail = format!("the call `{call}` has been failing for over a minute");
        findings.push(finding::CALL_FAILING.found(detail));
    }
    findings.extend(of_damage(doctor));
    findings.extend(of_disk(doctor));
    findings.extend(server.refused_webhooks().into_iter().map(of_refusals));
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
    findings
}

pub(crate) fn of_damage(doctor: &Doctor) -> Vec<Finding> {
    let damage = (0..doctor.router.shards()).filter_map(|it| doctor.journal.known_damage(it));
    damage.map(|it| finding::DAMAGED.found(it)).collect()
}

fn of_refusals(refused: RefusedWebhooks) -> Finding {
    let RefusedWebhooks {
        inbox,
        status,
        code,
        count,
        since,
    } = refused;
    finding::WEBHOOKS_REFUSED.found(format!(
        "the inbox `{inbox}` has refused webhooks with {status} `{code}` ({count} in total since {since:.0})"
    ))
}

fn of_certificates(doctor: &Doctor) -> Vec<Finding> {
    let check = |(setting, not_after): (&str, Option<u64>)| {
        let expiry = Timestamp::from_second(not_after?.try_into().ok()?).ok()?;
        let detail = format!("the certificate of `[{setting}]` is valid only until {expiry}");
        let is_near = expiry.duration_since(doctor.router.now()) < MIN_CERTIFICATE_LIFE;
        is_near.then(|| finding::CERTIFICATE_EXPIRING.found(detail))
    };
    let transport = doctor.transport_tls.as_ref().map(|it| it.not_after());
    let http = doctor.http_tls.as_ref().and_then(|it| it.not_after());
    let expiries = [("transport.tls", transport), ("http.tls", http)];
    expiries.into_iter().filter_map(check).collect()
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

async fn of_replicas(doctor: &Doctor) -> Vec<Finding> {
    if !doctor.router.has_peers() {
        return Vec::new();
    }
    let (cluster, shards) = tokio::join!(doctor.manager.cluster(), doctor.manager.shards());
    let (me, mut findings) = (doctor.router.node_id(), Vec::new());
    for member in cluster
        .members
        .iter()
        .filter(|it| !doctor.manager.reaches(it.id))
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
            .filter(|it| doctor.manager.reaches(**it))
            .count()
    };
    if let Some(shards) = numbers(&|it| 2 * reached(it) <= it.voters.len()) {
        let detail =
            format!("node {me} cannot reach a majority of the voters of the shards {shards:?}");
        findings.push(finding::QUORUM_LOST.found(detail));
    }
    let factor = doctor.manager.replication_factor();
    if let Some(shards) = numbers(&|it| it.voters.len() < factor) {
        let detail = format!("the shards {shards:?} have fewer than {factor} replicas");
        findings.push(finding::UNDER_REPLICATED.found(detail));
    }
    findings
}

async fn of_sinks(doctor: &Doctor) -> Vec<Finding> {
    if !doctor.is_serving() {
        return Vec::new();
    }
    let mut failing = match doctor.outbox.operations.list(None).await {
        Ok(subscriptions) => subscriptions,
        Err(error) => return vec![unchecked("the subscriptions", error)],
    };
    failing.retain(|it| it.blocked_seconds() > MAX_OUTAGE.as_secs_f64());
    let findings = failing.iter().map(|it| {
        let detail = format!(
            "the sink of the subscription `{}` is failing, and a message has waited for over a minute",
            it.name
        );
        finding::SINK_FAILING.found(detail).about(&it.name)
    });
    findings.collect()
}

async fn of_purges(doctor: &Doctor, within: Duration) -> Vec<Finding> {
    if !doctor.has_backup() || !doctor.is_serving() {
        return Vec::new();
    }
    let obstacles = match phalanx_erasure::progress(&doctor.router, within).await {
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
