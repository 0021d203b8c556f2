//! A member's checks of its own settings, policy, backup and views.

use phalanx_answers::doctor::Finding;
use phalanx_answers::projections::{Activity, RebuildStatus, StoreRole, UnavailableView};
use phalanx_auth::policy;
use phalanx_base::settings::values::roles::Role;
use phalanx_base::settings::{AuthSettings, IssuerSettings, Settings};
use phalanx_base::timeline::Mode;
use phalanx_net::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::finding::{self, unchecked};
use crate::views::{parked, stopped_rebuild};
use crate::{Doctor, Server, health};

/// The internal path that members query. No route serves it to clients.
const MEMBER_PATH: &str = "/members/doctor";
/// How far the backup may lag, in addition to two backup intervals, before it is reported as failing.
const MAX_BACKUP_LAG_S: f64 = 60.0;

/// A configuration hash, compared between members and never shown to clients.
pub(crate) type Digest = [u8; 32];

/// The result of one member's checks of itself. It is sent between nodes as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberReport {
    pub(crate) findings: Vec<Finding>,
    pub(crate) auth: Digest,
    pub(crate) policy: Option<Digest>,
    /// The names of the view stores that the member has open.
    pub(crate) stores: Vec<String>,
}

pub(crate) async fn ask(
    doctor: &Doctor,
    server: &dyn Server,
    node: NodeId,
) -> Option<MemberReport> {
    if node == doctor.router.node_id() {
        return Some(examine(doctor, server).await);
    }
    doctor
        .queries
        .get_json(node, MEMBER_PATH, doctor.time_limit())
        .await
}

/// Runs one of this node's checks at another member's request, and returns its JSON; `None` if `target` names no check.
pub async fn answer_member(doctor: &Doctor, server: &dyn Server, target: &str) -> Option<Vec<u8>> {
    let body = match target {
        MEMBER_PATH => serde_json::to_vec(&Box::pin(examine(doctor, server)).await),
        health::MEMBER_PATH => serde_json::to_vec(&health::examine(doctor, server)),
        crate::views::MEMBER_PATH => serde_json::to_vec(&server.list_views().await),
        _ => return None,
    };
    body.ok()
}

async fn examine(doctor: &Doctor, server: &dyn Server) -> MemberReport {
    let mut findings = of_settings(&doctor.settings, doctor.timeline.facts().lacks_policy());
    for warning in &doctor.warnings {
        findings.push(finding::SETTINGS_WARNING.found(warning));
    }
    let authenticator = doctor.authenticator.as_ref();
    let review = authenticator.map(|it| it.review(&(doctor.catalog)()));
    for warning in review.iter().flat_map(|it| &it.warnings) {
        findings.push(finding::POLICY_WARNING.found(warning));
    }
    findings.extend(of_leader_zones(
        doctor,
        &doctor.settings.cluster.leader_zones,
    ));
    findings.extend(of_calls(doctor));
    for name in doctor.modules.impure() {
        let detail = format!(
            "a command of the module `{name}` had another result in a fresh instance, so all its commands are now \
             repeated, which is slow"
        );
        findings.push(finding::MODULE_IMPURE.found(detail).about(&name));
    }
    findings.extend(of_contexts(doctor));
    for difference in doctor.differences.list() {
        findings.push(finding::STATES_DIFFER.found(difference));
    }
    findings.extend(of_backup(doctor).await);
    findings.extend(of_views(doctor, server).await);
    findings.extend(of_view_definitions(server));
    MemberReport {
        findings,
        auth: auth_digest(&doctor.settings.auth),
        policy: review.map(|it| it.digest),
        stores: doctor.views.directory().stores.keys().cloned().collect(),
    }
}

fn of_settings(settings: &Settings, lacks_policy: bool) -> Vec<Finding> {
    let is_exposed = !settings.http.listen.ip().to_canonical().is_loopback();
    let mut findings = Vec::new();
    if lacks_policy {
        let detail =
            "this member serves no data and is not ready, because its cluster has had a policy";
        findings.push(finding::NO_AUTH.found(detail));
    } else if !settings.auth.is_on() {
        findings.push(finding::NO_AUTH.found("any client may read, write and operate everything"));
    }
    if is_exposed && !settings.http.tls.is_on() {
        findings.push(finding::NO_HTTPS.found("tokens and data cross the network in plain text"));
    }
    findings
}

/// Hashes the settings that map a token to a caller. Paths and proxies are excluded: they may differ between
/// machines.
fn auth_digest(auth: &AuthSettings) -> Digest {
    let meaning = |it: &IssuerSettings| {
        let tokens = json!([it.name(), it.jwks_url, it.audience, it.audience_claim]);
        let principal = json!([it.principal_claim, it.prefix()]);
        let roles = json!([
            it.roles_claim,
            it.split_roles,
            it.allowed_roles,
            it.default_roles
        ]);
        json!([tokens, principal, roles])
    };
    let issuers = Vec::from_iter(auth.issuers.iter().map(meaning));
    policy::digest(json!([auth.is_on(), issuers]).to_string().as_bytes())
}

fn of_leader_zones(doctor: &Doctor, preferred: &[String]) -> Vec<Finding> {
    let zones = doctor.manager.zones();
    let mut findings = Vec::new();
    for zone in preferred {
        if !zones.values().any(|it| it == zone) {
            let detail = format!(
                "`cluster.leader_zones` lists `{zone}`, but no member has announced that zone"
            );
            findings.push(finding::LEADER_ZONE_UNKNOWN.found(detail));
        }
    }
    findings
}

fn of_contexts(doctor: &Doctor) -> Vec<Finding> {
    let (modules, mut findings) = (&doctor.modules, Vec::new());
    for name in modules.unbounded() {
        let detail = format!(
            "the module `{name}` is from an earlier release, so it reaches every module's data, and all of its own is open"
        );
        findings.push(finding::MODULE_UNBOUNDED.found(detail).about(&name));
    }
    for (name, detail) in modules.unmet_imports() {
        findings.push(finding::IMPORT_UNMET.found(detail).about(&name));
    }
    let claims = doctor.authenticator.as_ref().map(|it| it.claim_sources());
    for (name, detail) in modules.unlisted(&claims.unwrap_or_default()) {
        findings.push(finding::MODULE_UNLISTED.found(detail).about(&name));
    }
    findings
}

fn of_calls(doctor: &Doctor) -> Vec<Finding> {
    let (types, mut findings) = (doctor.router.current_types(), Vec::new());
    for name in types.call_names() {
        if let Some(endpoint) = types.call(name).and_then(|it| it.missing_endpoint())
            && doctor.settings.node.roles.contains(&Role::Command)
        {
            let detail = format!("the call `{name}` needs [endpoints.{endpoint}]");
            findings.push(finding::ENDPOINT_MISSING.found(detail));
        }
    }
    for name in doctor
        .settings
        .calls
        .keys()
        .filter(|it| types.call(it).is_none())
    {
        let detail =
            format!("[calls.{name}] does not match any call in this binary or in a module");
        findings.push(finding::SETTINGS_WARNING.found(detail));
    }
    findings
}

pub(crate) async fn of_backup(doctor: &Doctor) -> Option<Finding> {
    // A standby has no backup until it is promoted.
    if doctor.timeline.mode() == Mode::Standby {
        return None;
    }
    // Use half of the time limit, so that the report arrives before the requesting member times out.
    let status = match doctor.backup.status(doctor.time_limit() / 2).await {
        Ok(status) => status,
        Err(failure) => return Some(unchecked("the backup", failure)),
    };
    let Some(lag) = status.lag else {
        let detail = "there is no backup, so the events exist only on the members' disks";
        return (!status.drill).then(|| finding::NO_BACKUP.found(detail));
    };
    if let Some(error) = status.shards.iter().find_map(|it| it.error.as_ref()) {
        return Some(finding::BACKUP_FAILING.found(error));
    }
    if lag.seconds > MAX_BACKUP_LAG_S + 2.0 * status.interval_s as f64 {
        return Some(finding::BACKUP_FAILING.found("the backup is more than a minute behind"));
    }
    let is_unread = status.shards.iter().any(|it| it.stored.is_none());
    is_unread.then(|| unchecked("the backup", "a leader has not read the backup store yet"))
}

async fn of_views(doctor: &Doctor, server: &dyn Server) -> Vec<Finding> {
    let mut findings = Vec::new();
    for UnavailableView { name, reason, .. } in server.list_views().await.unavailable {
        findings.push(unchecked(format!("the view `{name}`"), reason));
    }
    for (name, views) in &doctor.views.directory().stores {
        let store = views.standing();
        if matches!(store.state, StoreRole::Starting | StoreRole::Away) {
            let reason = store.reason.as_deref().unwrap_or("it has not answered yet");
            findings.push(unchecked(
                format!("the views of the store `{name}`"),
                reason,
            ));
            continue;
        }
        views.look();
        for view in views.statuses() {
            let what = format!("the view `{}`", view.name);
            let refusal = server.skip_refusal(&view.name);
            findings.extend(parked(&view.name, view.dead_letters, refusal.as_deref()));
            findings.extend(view.rebuild.as_ref().and_then(|it| of_rebuild(&what, it)));
            if view.differs && view.rebuild.is_none() {
                let detail = format!("{what} has other rows than a replay with this binary gives");
                findings.push(finding::VIEW_DIFFERS.found(detail));
            }
            findings.push(match view.state {
                Activity::Running => continue,
                Activity::Paused => finding::VIEW_STOPPED.found(format!("{what} is paused")),
                Activity::Failing => finding::VIEW_STOPPED.found(format!("{what} is failing")),
                Activity::Outdated | Activity::Checking | Activity::Repairing => {
                    unchecked(what, "it is being scrubbed or rebuilt")
                }
            });
        }
    }
    findings
}

fn of_rebuild(what: &str, rebuild: &RebuildStatus) -> Option<Finding> {
    Some(stopped_rebuild(what, rebuild.failure.as_ref()?))
}

fn of_view_definitions(server: &dyn Server) -> Vec<Finding> {
    let (types, views) = server.definitions();
    let mut findings = Vec::new();
    for view in &views {
        for kind in view.aggregate_types() {
            if view.ignores_erasures_of(kind) && types.is_erasable(kind) {
                findings.push(finding::VIEW_KEEPS_ERASED_ROWS.found(format!(
                    "the view `{}` keeps the rows of an erased `{kind}` until the purge",
                    view.name
                )));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_rebuild_is_reported_with_its_cause() {
        let mut rebuild = RebuildStatus::default();
        assert!(of_rebuild("the view `a`", &rebuild).is_none());
        rebuild.failure = Some("no space".to_owned());
        let found = of_rebuild("the view `a`", &rebuild).unwrap();
        assert_eq!(found.code, "view-stopped");
        assert_eq!(
            found.detail,
            "the rebuild of the view `a` has stopped: no space"
        );
    }

    #[test]
    fn a_client_port_beyond_loopback_needs_tls() {
        let codes = |settings: &Settings| {
            Vec::from_iter(of_settings(settings, false).into_iter().map(|it| it.code))
        };
        let mut settings = Settings::default();
        settings.auth.policy_file = "policy.toml".into();
        assert_eq!(codes(&settings), [""; 0]);
        settings.http.listen.set_ip([0; 4].into());
        assert_eq!(codes(&settings), ["no-https"]);
        settings.http.tls.certificate_file = "https.crt".into();
        assert_eq!(codes(&settings), [""; 0]);
    }
}
