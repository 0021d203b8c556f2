//! `phalanx restore`: fills a node's empty data directory from a backup, and prints the restored
//! positions.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use phalanx_backup::{ErasureReport, Remains, RestoreOptions, Restored, TakenValue};
use phalanx_base::settings::Settings;
use phalanx_base::settings::values::store_address::StoreAddress;

use super::offline::{self, TargetArguments};
use crate::cli::{self, output, table};

/// The maximum number of aggregates or effects listed in a warning. `--json` lists them all.
const MAX_NAMES: usize = 10;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 restored, 1 failed and nothing was left behind, 2 wrong arguments or settings, 3 \
     restored, but data is missing, or erasures or effects need attention (see the warnings)."
)]
pub(crate) struct Arguments {
    /// Backup location: file:///directory, s3://bucket/prefix or an Azure container's URL; defaults to backup.url
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Settings file of the node to restore; its node.data_dir must be empty
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArguments,
    /// Change the number of shards; cluster.boundaries sets which aggregate types must share a shard
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    shards: Option<u32>,
    /// If a backup object is missing or damaged, restore its shard up to there instead of failing; the
    /// shard's later events are lost
    #[arg(long)]
    allow_loss: bool,
    /// Bring back all aggregates that are erased but not yet purged
    #[arg(long)]
    undo_erasures: bool,
    /// Make a cluster for practice or tests: it never writes a backup, whatever its backup.url
    #[arg(long)]
    drill: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

impl Arguments {
    pub(crate) fn run(self) -> ExitCode {
        self.restore().unwrap_or_else(|code| code)
    }

    fn restore(self) -> Result<ExitCode, ExitCode> {
        let settings = offline::load_settings(self.config.as_deref())?;
        let store = offline::open_store(&settings, self.from.as_deref())?;
        let options = RestoreOptions {
            target: self.target.target(),
            timeline: self.target.timeline,
            shards: self.shards,
            boundaries: settings.cluster.boundaries.clone(),
            allow_loss: self.allow_loss,
            undo_erasures: self.undo_erasures,
            drill: self.drill,
        };
        let mut line = offline::progress_line();
        let mut show = |progress| offline::show(&mut line, progress);
        let restored = offline::run(phalanx_backup::restore(
            &store, &settings, &options, &mut show,
        ));
        line.erase();
        let restored =
            restored.map_err(|e| output::failed(&format_args!("nothing was restored: {e}")))?;
        let written = offline::print(&restored, self.json, |restored| {
            describe(restored, &settings)
        });
        if restored.split_transactions > 0 {
            cli::settings::warn(&format!(
                "some transactions were split into single commands, because their aggregates share no partition. \
                 Transactions split: {}. Their events were restored, but their idempotency keys were not. With {} \
                 shards, new transactions like these will fail with 400 cross-partition. To avoid this, run `phalanx \
                 cluster plan --shards {}` on the original cluster, and restore again with the [cluster.boundaries] \
                 that it prints",
                restored.split_transactions, restored.shards, restored.shards
            ));
        }
        if restored.reordered > 0 {
            cli::settings::warn(&format!(
                "the restore changed the order of some events that have the same timestamp, as in a transaction or \
                 an import. Events reordered: {}. This can affect views in which several aggregates update the same \
                 row. To keep the original order, restore with the backup's shard count and boundaries, or use \
                 export and import",
                restored.reordered
            ));
        }
        if let Some(successor) = restored.successor {
            cli::settings::warn(&format!(
                "a standby with timeline {successor} has taken over from this backup's cluster. Later events and \
                 erasures are only in the backup of that successor, which may still be serving"
            ));
        }
        warn_of_erasures(&restored.erasures, self.undo_erasures);
        if !restored.left_out.is_empty() {
            return Ok(offline::report_left_out(&restored.left_out));
        }
        if !restored.erasures.is_complete() {
            return Ok(ExitCode::from(offline::EXIT_INCOMPLETE));
        }
        Ok(written)
    }
}

fn warn_of_erasures(report: &ErasureReport, was_undo_asked: bool) {
    if was_undo_asked && report.erased > 0 {
        cli::settings::warn(&format!(
            "some erased aggregates cannot be brought back, because a purge or an earlier restore made their erasure \
             permanent. Aggregates affected: {}",
            report.erased
        ));
    }
    warn_of_withheld(report, was_undo_asked);
    warn_of_effects(report);
    warn_of_remains(&report.remains);
    for damage in &report.damaged_notes {
        cli::settings::warn(&format!(
            "{}. This unreadable backup object lists erased aggregates. Without it, some erased \
             aggregates may have been restored; erase them \
             again",
            output::printable(damage)
        ));
    }
}

fn warn_of_withheld(report: &ErasureReport, was_undo_asked: bool) {
    let mut groups: BTreeMap<(Option<u64>, bool), Vec<String>> = BTreeMap::new();
    for withheld in &report.withheld {
        let is_final = withheld.is_final || was_undo_asked;
        let names = groups
            .entry((withheld.other_timeline, is_final))
            .or_default();
        names.push(withheld.aggregate.clone());
    }
    for ((timeline, is_final), names) in groups {
        let undo = if is_final {
            "Their erasure is final"
        } else {
            "Until they are purged, `restore --undo-erasures` can bring them back"
        };
        let list = list(&names);
        cli::settings::warn(&match timeline {
            None => format!(
                "these aggregates existed at the restore point, but were erased later, so their data (such as \
                 a balance) is missing: {list}. {undo}"
            ),
            Some(timeline) => format!(
                "these aggregates are missing because another cluster that uses this backup (timeline {timeline}) \
                 erased them: {list}. If that cluster was only a test restore, delete the backup's folder \
                 timeline-{timeline} and restore again"
            ),
        });
    }
}

fn warn_of_effects(report: &ErasureReport) {
    let held = report.held_effects.iter().map(|it| match &it.target {
        Some(target) => format!("{} ({} to {target})", it.id, it.command),
        None => format!("{} (call {})", it.id, it.command),
    });
    warn_of(
        "some sagas cannot finish as they originally did, because the sender or target of an effect was erased after \
         the restore point. These effects will not be sent until you resolve them with `phalanx effects reject`, \
         `retry` or `skip`",
        &held.collect::<Vec<String>>(),
    );
    warn_of(
        "these pending effects of erased aggregates will not be sent, because their bodies are purged",
        &report.lost_effect_ids,
    );
    warn_of(
        "some erasures made after the restore point cascade to other aggregates. Once you resume effects, these \
         aggregates will be erased too",
        &report.cascades,
    );
    warn_of(
        "some erasures may not have cascaded to dependent aggregates, because their tombstones cannot be read. \
         Manually erase any remaining dependents of these aggregates",
        &report.unknown_cascades,
    );
}

fn warn_of_remains(remains: &Remains) {
    let kept = remains.kept_cascades.iter().map(|it| {
        format!(
            "{} at sequence number {} ({} from the erasure of {})",
            it.aggregate, it.sequence_number, it.command, it.erasure
        )
    });
    warn_of(
        "some events that an undone erasure caused stay, because later events depend on them. Compensate for them if \
         necessary",
        &kept.collect::<Vec<String>>(),
    );
    let taken = |value: &TakenValue| match value.holders.as_slice() {
        [] => format!("{} (now free)", value.aggregate),
        holders => format!("{} (taken by {})", value.aggregate, holders.join(" and ")),
    };
    warn_of(
        "these aggregates are back without a claim, because another aggregate took it after their erasure",
        &Vec::from_iter(remains.lost_claims.iter().map(taken)),
    );
    warn_of(
        "these aggregates are back, and may share a unique value with the aggregate that took it after their erasure. \
         Once the node runs, `phalanx doctor` names the duplicates",
        &Vec::from_iter(remains.shared_values.iter().map(taken)),
    );
    warn_of(
        "`phalanx effects resume` erases these aggregates again, because the effects that erased them are pending. \
         `phalanx effects list` shows those as `_erase`",
        &remains.pending_again,
    );
}

fn warn_of(what: &str, names: &[String]) {
    if !names.is_empty() {
        cli::settings::warn(&format!("{what}: {}", output::printable(&list(names))));
    }
}

fn list(names: &[String]) -> String {
    let mut list = names[..names.len().min(MAX_NAMES)].join(", ");
    if names.len() > MAX_NAMES {
        write!(list, " and {} more", names.len() - MAX_NAMES).ok();
    }
    list
}

fn describe(restored: &Restored, settings: &Settings) -> String {
    let mut text = format!(
        "restored {} events of timeline {} into {}, up to these positions:\n\n",
        restored.events,
        restored.from_timeline,
        settings.node.data_dir.display()
    );
    let rows = restored.cut.iter().map(|cut| {
        vec![
            cut.shard.to_string(),
            format!("{}:{}", cut.shard, cut.position),
            cut.time.map_or("-".to_owned(), |time| time.to_string()),
        ]
    });
    table::table(
        &mut text,
        &["SHARD", "POSITION", "LAST EVENT"],
        rows.collect(),
    );
    if let Some(newest) = restored.ends_at {
        writeln!(
            text,
            "\nThe backup's newest event is dated {newest}, which is before the requested restore time. If there \
             were later events, they are not in the backup."
        )
        .ok();
    }
    let erasures = &restored.erasures;
    if erasures.erased + erasures.undone > 0 {
        writeln!(
            text,
            "\nErased aggregates: {}, of which {} were erased after the restore point. Reserved values released: {}. \
             Erasures undone: {}.",
            erasures.erased, erasures.erased_later, erasures.released_claims, erasures.undone
        )
        .ok();
    }
    let Restored {
        timeline, shards, ..
    } = restored;
    writeln!(
        text,
        "\nNode {} is now a cluster of one with {shards} shards, on timeline {timeline}. Next:",
        settings.node.id
    )
    .ok();
    if ![0, *shards].contains(&settings.cluster.shards) {
        writeln!(text, "- set cluster.shards = {shards}").ok();
    }
    if restored.is_rehashed {
        text += "- every event's position has changed, so consumers of /v1/events cannot resume where they stopped. \
            They must discard their saved event ids, and divide the new shards among themselves\n";
    }
    for (key, url) in settings.store_urls() {
        if matches!(StoreAddress::parse(url), Ok(StoreAddress::Postgres(_))) {
            let advice = "give the node a PostgreSQL database without the original cluster's `phalanx` schema";
            writeln!(text, "- {advice} ({key})").ok();
        }
    }
    for (name, store) in &settings.stores {
        let (id, nodes) = (settings.node.id, &store.nodes);
        if !nodes.is_empty() && !nodes.contains(&id) {
            writeln!(
                text,
                "- add {id} to stores.{name}.nodes. Otherwise, queries of that store's views will fail with 503 \
                 until one of the nodes {nodes:?} joins"
            )
            .ok();
        }
    }
    if restored.drill {
        return text
            + "- start the node. It was restored with --drill, so it never writes a backup\n\
               - effects, subscriptions and sources are paused. If you resume them, they will contact the external \
               services and brokers that they are configured to use\n";
    }
    if !settings.backup.url.trim().is_empty() {
        text += "- the node will write backups to its backup.url; if this is only a test, restore with --drill \
            instead\n";
    }
    text += "- start the node, and add empty nodes with `phalanx cluster join`\n\
             - once the original cluster is stopped for good, resume effects (`phalanx effects resume`), \
             subscriptions (`phalanx subscriptions resume NAME`) and sources (`phalanx sources resume NAME`), \
             which are paused\n\
             - the restore does not undo calls that the original cluster made to external services after the restore \
             point. If such a call is made again, it has the same idempotency key only if the commands are resent in \
             their original order\n";
    text
}
