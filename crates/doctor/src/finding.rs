//! The findings of the doctor, with their codes and remedies. Scripts match on the codes: never change one.

use std::collections::BTreeMap;
use std::fmt::Display;

use phalanx_answers::doctor::Finding;

/// A kind of finding: its code and its remedy.
pub(crate) struct Kind(&'static str, &'static str);

impl Kind {
    pub(crate) fn matches(&self, finding: &Finding) -> bool {
        finding.code == self.0
    }

    pub(crate) fn found(&self, detail: impl Display) -> Finding {
        Finding {
            code: self.0.to_owned(),
            detail: detail.to_string(),
            remedy: self.1.to_owned(),
            nodes: Vec::new(),
            name: None,
        }
    }
}

/// Sorts the findings, and merges identical ones from different members.
pub(crate) fn merged(findings: Vec<Finding>) -> Vec<Finding> {
    let mut merged: BTreeMap<(String, String), Finding> = BTreeMap::new();
    for mut finding in findings {
        let nodes = std::mem::take(&mut finding.nodes);
        let key = (finding.code.clone(), finding.detail.clone());
        let all = &mut merged.entry(key).or_insert(finding).nodes;
        all.extend(nodes);
        all.sort_unstable();
        all.dedup();
    }
    merged.into_values().collect()
}

pub(crate) fn unchecked(what: impl Display, why: impl Display) -> Finding {
    UNCHECKED.found(format!("could not check {what}: {why}"))
}

pub(crate) fn unchecked_member() -> Finding {
    unchecked("a member", "it does not answer")
}

pub(crate) const UNCHECKED: Kind = Kind(
    "unchecked",
    "Retry once every member and store is running and up to date. `phalanx cluster status` shows members and \
     leaders.",
);
pub(crate) const NO_AUTH: Kind = Kind("no-auth", "Set `auth.policy_file` on every member.");
pub(crate) const NO_HTTPS: Kind = Kind(
    "no-https",
    "Set `[http.tls]`, or listen on loopback behind a proxy that has TLS.",
);
pub(crate) const AUTH_DIFFERS: Kind = Kind(
    "auth-differs",
    "Give every member the same `[auth]`, and restart the members whose settings you changed.",
);
pub(crate) const POLICY_DIFFERS: Kind =
    Kind("policy-differs", "Copy one policy file to every member.");
pub(crate) const POLICY_WARNING: Kind = Kind(
    "policy-warning",
    "Correct the policy. `phalanx check-config` on that member shows the details.",
);
pub(crate) const SETTINGS_WARNING: Kind = Kind(
    "settings-warning",
    "Correct the setting, and restart the member.",
);
pub(crate) const NO_BACKUP: Kind = Kind("no-backup", "Set the same `backup.url` on every member.");
pub(crate) const DRILL: Kind = Kind(
    "drill",
    "Leave effects, subscriptions and sources paused: they would reach production's providers, sinks and \
     brokers. A drill never becomes production, and no purge reaches it, so delete it afterwards.",
);
pub(crate) const BACKUP_FAILING: Kind = Kind(
    "backup-failing",
    "`phalanx backup status` shows each shard; see \"Backup\" in docs/runbook.md.",
);
pub(crate) const VIEW_KEEPS_ERASED_ROWS: Kind = Kind(
    "view-keeps-erased-rows",
    "Make the view scoped, so that each row belongs to one aggregate, or add an `onErased` handler for the \
     aggregate type. Then run `phalanx purge`.",
);
pub(crate) const ERASURE_REFUSED: Kind = Kind(
    "erasure-refused",
    "Run `phalanx erase TYPE/ID --dry-run` to see why the aggregate refuses, remove the cause, and erase it again. \
     If the dry run succeeds, the caller who scheduled the erasure may no longer be allowed to erase. In that case, \
     first check that the erasure is still wanted.",
);
pub(crate) const CLAIM_OF_ERASED: Kind = Kind(
    "claim-of-erased",
    "Free the unique values that erased aggregates still hold with `phalanx claims release --erased`. To prevent \
     this in later erasures, make the type's `erase` function release its unique values. If the values are meant to \
     stay taken, use `--ignore claim-of-erased`.",
);
pub(crate) const UNIQUE_DUPLICATES: Kind = Kind(
    "unique-duplicates",
    "In each pair of aggregates that share a unique value, change the value in one aggregate, or erase that aggregate.",
);
pub(crate) const UNIQUE_UNREADABLE: Kind = Kind(
    "unique-unreadable",
    "The aggregates are quarantined, or a `unique` function fails on their states. Correct the code, \
     or repair or erase them.",
);
pub(crate) const UNIQUE_UNFINISHED: Kind = Kind(
    "unique-unfinished",
    "Wait if the number of checked aggregates is still growing. Otherwise, check that every shard has a leader, and \
     that all members run the same binary.",
);
pub(crate) const STATES_DIFFER: Kind = Kind(
    "states-differ",
    "`phalanx verify` shows the aggregates. Correct `evolve` unless its change is intended, and raise \
     `STATE_SCHEMA_VERSION`.",
);
pub(crate) const STORE_NOT_KEPT: Kind = Kind(
    "store-not-kept",
    "Start one of the members listed in the view store's `nodes` setting, so that it can host the store. \
     Alternatively, add a member that has the role `query` to that \
     setting.",
);
pub(crate) const VIEW_DIFFERS: Kind = Kind(
    "view-differs",
    "Run `phalanx projections rebuild NAME`, with `--node` for each of these nodes. If the view's handlers have \
     changed, raise its `VERSION` next time. If not, its rows depend on the order of concurrent events.",
);
pub(crate) const VIEW_STOPPED: Kind = Kind(
    "view-stopped",
    "Resume the view, with `--node` for each of these nodes, or fix the error that `GET /v1/projections` shows.",
);
pub(crate) const VIEW_DEAD_LETTERS: Kind = Kind(
    "view-dead-letters",
    "`phalanx projections parked NAME` shows why. Deploy a corrected handler, which retries them by itself. After \
     another cause, run `phalanx projections retry NAME --all`, or give the events up with `phalanx projections skip NAME --all`.",
);
pub(crate) const SUBSCRIPTION_DEAD_LETTERS: Kind = Kind(
    "subscription-dead-letters",
    "`phalanx subscriptions parked NAME` shows why. Correct the receiver or the mapping, then run `phalanx \
     subscriptions retry NAME --all`, or give the messages up with `phalanx subscriptions skip NAME --all`.",
);
pub(crate) const SUBSCRIPTION_PAUSED: Kind = Kind(
    "subscription-paused",
    "Resume or delete the subscription with `phalanx subscriptions`.",
);
pub(crate) const SOURCE_FAILING: Kind = Kind(
    "source-failing",
    "Remove the cause, and reading resumes by itself. `phalanx sources show NAME` shows each partition.",
);
pub(crate) const SOURCE_STOPPED: Kind = Kind(
    "source-stopped",
    "If messages are missing, `phalanx sources resume NAME --accept-gap` continues without them. If too many \
     messages are parked, retry or skip them. See \"Sources\" in docs/runbook.md.",
);
pub(crate) const SOURCE_PAUSED: Kind = Kind(
    "source-paused",
    "Run `phalanx sources resume NAME` before the broker drops unread messages.",
);
pub(crate) const SOURCE_BEHIND: Kind = Kind(
    "source-behind",
    "Wait if the lag is shrinking. Otherwise find the slow partition with `phalanx sources show NAME`, before \
     the broker drops unread messages.",
);
pub(crate) const SOURCE_PARKED: Kind = Kind(
    "source-parked",
    "`phalanx sources parked NAME` lists them, and a retry prints the error. Remove the cause, then run `phalanx sources retry NAME --all`, or give \
     the messages up with `phalanx sources skip NAME --all`. A retry works only while the broker retains the message.",
);
pub(crate) const ENDPOINT_MISSING: Kind = Kind(
    "endpoint-missing",
    "Add the missing `[endpoints.NAME]` section to the member's settings, and restart the member.",
);
pub(crate) const MODULE_IMPURE: Kind = Kind(
    "module-impure",
    "`phalanx modules logs NAME` names the command. Deploy a version that keeps nothing in its variables between calls, \
     and does not read the clock while it loads. Then check the events that this version has stored.",
);
pub(crate) const MODULE_UNBOUNDED: Kind = Kind(
    "module-unbounded",
    "Give the module its `exports`, `imports` and `claims`, and deploy it. `phalanx deploy --dry-run` names what is missing.",
);
pub(crate) const MODULE_UNLISTED: Kind = Kind(
    "module-unlisted",
    "Add the module to the section's `modules`, or deploy a version that does not use the section.",
);
pub(crate) const IMPORT_UNMET: Kind = Kind(
    "import-unmet",
    "Deploy the owner. If it is there, print its contract with `phalanx modules contract`, and deploy `NAME` with that.",
);
pub(crate) const EFFECTS_PAUSED: Kind = Kind("effects-paused", "Run `phalanx effects resume`.");
pub(crate) const EFFECTS_PARKED: Kind = Kind(
    "effects-parked",
    "`phalanx effects parked` shows why. Remove the cause, then run `phalanx effects retry --all`, or give the effects \
     up with `phalanx effects skip --all`. To have a saga compensate instead, run `phalanx effects reject ID`.",
);
pub(crate) const EFFECTS_REJECTED: Kind = Kind(
    "effects-rejected",
    "`phalanx effects rejected` lists them. Remove the cause and run `phalanx effects resend ID`, or run `phalanx \
     effects acknowledge ID`. Then give the effect a `rejected` reply, or say that its rejection is normal.",
);
pub(crate) const ZONE_HOLDS_QUORUM: Kind = Kind(
    "zone-holds-quorum",
    "Spread the members evenly over at least three values of `node.zone`, and wait until the replicas have \
     moved.",
);
pub(crate) const LEADER_ZONE_UNKNOWN: Kind = Kind(
    "leader-zone-unknown",
    "List only values of `node.zone` in `cluster.leader_zones`, and restart the members whose settings you changed.",
);
pub(crate) const TOO_FEW_SHARDS: Kind = Kind(
    "too-few-shards",
    "Move to a standby cluster that has more shards, or remove members.",
);
pub(crate) const QUORUM_LOST: Kind = Kind(
    "quorum-lost",
    "Start the members that are down, or repair the network. Follow docs/runbook/quorum.md only if those members are \
     permanently lost.",
);
pub(crate) const MEMBER_DOWN: Kind = Kind(
    "member-down",
    "Start the member, or repair the network. If it is gone for good, join a new node, and run `phalanx cluster \
     leave`.",
);
pub(crate) const UNDER_REPLICATED: Kind = Kind(
    "under-replicated",
    "Add members with `phalanx cluster join`, or wait for the repair that `phalanx cluster status` shows.",
);
pub(crate) const DAMAGED: Kind = Kind(
    "damaged",
    "Check the disk. A cluster rebuilds the replica once the other voters are up; a single node needs a \
     restore or an export. See docs/runbook/storage.md.",
);
pub(crate) const DISK_FULL: Kind = Kind(
    "disk-full",
    "Grow the file system, free space outside the data directory, or add members. See docs/runbook/storage.md.",
);
pub(crate) const DISK_NEARLY_FULL: Kind = Kind(
    "disk-nearly-full",
    "Grow the file system or add members. If the disk fills up, views stop first, and then commands.",
);
pub(crate) const CLOCK_SKEW: Kind = Kind(
    "clock-skew",
    "Correct the clock with NTP. After a large clock jump, a single-node cluster waits an hour before it uses the \
     new time.",
);
pub(crate) const CERTIFICATE_EXPIRING: Kind = Kind(
    "certificate-expiring",
    "Renew the certificate, and overwrite its files. No restart is needed.",
);
pub(crate) const SINK_FAILING: Kind = Kind(
    "sink-failing",
    "`GET /v1/subscriptions` shows the last error. Delivery resumes once the receiver works.",
);
pub(crate) const CALL_FAILING: Kind = Kind(
    "call-failing",
    "`phalanx effects calls` shows the last error. Calls resume once the endpoint works.",
);
pub(crate) const WEBHOOKS_REFUSED: Kind = Kind(
    "webhooks-refused",
    "Remove the cause, and have the webhooks resent: GitHub does not redeliver automatically. This clears \
     within 15 minutes of the last refusal. See \"Inboxes\" in docs/runbook.md.",
);
pub(crate) const PURGE_WAITS_FOR_TIMELINE: Kind = Kind(
    "purge-waits-for-timeline",
    "Delete the timeline's folder from the backup once you no longer need to restore from it. See \
     docs/backup/erasure.md.",
);
pub(crate) const PURGE_WAITS_FOR_STANDBY: Kind = Kind(
    "purge-waits-for-standby",
    "A healthy standby purges its copy automatically; check it with `phalanx standby status`. If it is gone \
     for good, delete its data, and run `phalanx standby forget NAME`.",
);
pub(crate) const STANDBY_FAILING: Kind = Kind(
    "standby-failing",
    "Remove the cause; the standby then resumes. See docs/backup/standby.md.",
);
pub(crate) const STANDBY_UNFIT: Kind = Kind(
    "standby-unfit",
    "Give the standby the source's code and settings, unless the difference is deliberate. See \
     docs/backup/standby.md.",
);
pub(crate) const STANDBY_BEHIND: Kind = Kind(
    "standby-behind",
    "Wait if the standby is still making its initial copy. Otherwise run `phalanx backup status` on the source \
     cluster, and check the standby's load and the clocks of both clusters.",
);
pub(crate) const STANDBY_SILENT: Kind = Kind(
    "standby-silent",
    "Start the standby, or restore its access to the backup's store. If it is gone for good, run `phalanx standby \
     forget NAME`: purges wait for it until then.",
);
pub(crate) const CLUSTER_HELD: Kind = Kind(
    "cluster-held",
    "Mount or repair the backup's store. If it is lost, make sure that no standby serves, and run `phalanx cluster \
     unseal --standby-lost`.",
);
pub(crate) const CLUSTER_SEALED: Kind = Kind(
    "cluster-sealed",
    "Finish the switch with `phalanx standby promote`, or cancel it with `phalanx cluster unseal`. Once the standby \
     is serving requests, shut this cluster down.",
);
pub(crate) const SUCCESSOR_EXISTS: Kind = Kind(
    "successor-exists",
    "Move all clients to the cluster that has taken over, and stop this one. Commands that this cluster still \
     accepts never reach its successor.",
);

// The kinds below are only reasons for the verdict. They are never findings, so they change no exit code.

pub(crate) const NOT_READY: Kind = Kind(
    "not-ready",
    "Wait if the node is starting or catching up. `/readyz?verbose` lists its checks.",
);
pub(crate) const NO_LEADER: Kind = Kind(
    "no-leader",
    "Wait for the election. `phalanx cluster status` shows the members and leaders.",
);
pub(crate) const REPLICA_BEHIND: Kind = Kind(
    "replica-behind",
    "Wait while the lag that `phalanx cluster status` shows is shrinking.",
);
pub(crate) const MEMBERS_CHANGING: Kind = Kind(
    "members-changing",
    "`phalanx cluster status` shows the progress.",
);
pub(crate) const VIEW_BEHIND: Kind = Kind(
    "view-behind",
    "Wait while the lag that `phalanx projections list` shows is shrinking.",
);
pub(crate) const VIEW_REBUILDING: Kind = Kind(
    "view-rebuilding",
    "`phalanx projections list` shows the progress.",
);
pub(crate) const SUBSCRIPTION_BEHIND: Kind = Kind(
    "subscription-behind",
    "`phalanx subscriptions show NAME` shows the lag and the last error.",
);
pub(crate) const CALL_WAITING: Kind = Kind(
    "call-waiting",
    "`phalanx effects calls` shows the last error. Calls resume once they have a handler and the endpoint works.",
);
