//! Compares a standby's settings with its source's. The two need no connection, so the source publishes its facts in
//! its backup.

use phalanx_actors::format::phase::Origin;
use phalanx_answers::standby::{FindingKind, SwitchFinding};

use super::context::Context;
use crate::error::BackupError;
use crate::standbys::Facts;

/// The most names in one finding.
const MAX_NAMES: usize = 10;
const MAX_CLOCK_SKEW_S: i64 = 5;

fn difference(code: &str, detail: String) -> SwitchFinding {
    SwitchFinding {
        kind: FindingKind::Difference,
        code: code.to_owned(),
        detail,
    }
}

/// Reads the source's facts, and notes the differences in the standby's progress. The source may not have published
/// any yet.
pub(super) async fn refresh(context: &Context, origin: Origin) -> Result<(), BackupError> {
    let source = match context.folder(origin).facts().await {
        Err(error) if error.is_damage() => None,
        read => read?,
    };
    let own = context.host.facts();
    let mut found = source.map(|it| compare(&own, &it)).unwrap_or_default();
    if !context.has_backup {
        let detail = "it has no `backup.url`, so nothing is backed up after a promotion";
        found.push(difference("no-backup", detail.to_owned()));
    }
    let ahead_s = context.read(|it| it.lag.ahead_us) / 1_000_000;
    if ahead_s > MAX_CLOCK_SKEW_S {
        let detail =
            "its clock is behind the source's, so timers would fire late: synchronize the clocks";
        found.push(difference("clock", detail.to_owned()));
    }
    let transactions = context.host.transactions();
    if origin.source_shards == 1 && context.router.shards() > 1 && !transactions.is_empty() {
        let detail = format!(
            "with several shards, a transaction needs a common partition or a boundary. Check those of {} that have \
             not run yet",
            list(
                transactions
                    .iter()
                    .map(|name| format!("`{name}`"))
                    .collect()
            )
        );
        found.push(difference(BOUNDARIES, detail));
    }
    context.update(|it| it.differences = found);
    Ok(())
}

/// The code of a difference that no change of the settings ends.
pub const BOUNDARIES: &str = "boundaries";

/// The differences for which a planned switch needs `--accept-differences`.
pub fn missing_settings(standby: &Facts, source: &Facts) -> Vec<SwitchFinding> {
    let mut found = Vec::new();
    if source.auth && !standby.auth {
        let detail = "it accepts requests without a token: set `auth.policy_file`";
        found.push(difference("no-auth", detail.to_owned()));
    }
    for (section, wanted, present) in [
        ("sinks", &source.sinks, &standby.sinks),
        ("endpoints", &source.endpoints, &standby.endpoints),
        ("sources", &source.sources, &standby.sources),
    ] {
        for name in wanted.iter().filter(|name| !present.contains(name)) {
            let detail = format!("it lacks `[{section}.{name}]`: add that section");
            found.push(difference("missing-section", detail));
        }
    }
    found
}

fn compare(standby: &Facts, source: &Facts) -> Vec<SwitchFinding> {
    let mut found = missing_settings(standby, source);
    let (own, wanted) = (&standby.policy, &source.policy);
    let only_here = own.keys().filter(|it| !wanted.contains_key(*it));
    let only_there = wanted.keys().filter(|it| !own.contains_key(*it));
    let unequal = (own.keys()).filter(|it| wanted.get(*it).is_some_and(|hash| *hash != own[*it]));
    let policy: [(&str, Vec<String>); 3] = [
        (
            "only the standby's policy has",
            only_here.cloned().collect(),
        ),
        (
            "only the source's policy has",
            only_there.cloned().collect(),
        ),
        ("the two policies differ in", unequal.cloned().collect()),
    ];
    for (words, names) in policy {
        if standby.auth && source.auth && !names.is_empty() {
            found.push(difference("policy", format!("{words} {}", list(names))));
        }
    }
    for (key, wanted) in &source.limits {
        if let Some(own) = standby.limits.get(key).filter(|own| *own < wanted) {
            let wanted = match *wanted {
                u64::MAX => "unlimited".to_owned(),
                limit => limit.to_string(),
            };
            let detail = format!(
                "its `{key}` is {own} and the source's {wanted}, so what works there may fail after a promotion"
            );
            found.push(difference("lower-limit", detail));
        }
    }
    for (view, own) in &standby.parked {
        let wanted = source.parked.get(view).copied().unwrap_or(0);
        if *own > wanted {
            let detail = format!(
                "its view `{view}` has {own} parked events and the source's {wanted}, so their aggregates may fail \
                 after a promotion"
            );
            found.push(difference("parked", detail));
        }
    }
    found
}

fn list(names: Vec<String>) -> String {
    let (count, mut shown) = (names.len(), names);
    shown.truncate(MAX_NAMES);
    match count - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
