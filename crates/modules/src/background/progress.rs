//! What a background check has found so far, in one shard or in all.

use std::collections::{BTreeMap, BTreeSet};

use phalanx_answers::modules::check::Report;
use serde::{Deserialize, Serialize};

use crate::index::Index;
use crate::loader::Installed;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The revision being checked.
    pub(super) revision: u64,
    pub(super) percent: u64,
    /// The shard's committed position when its check began; the old code has read no later event. `None` until the
    /// shard's check has ended.
    pub(super) end: Option<u64>,
    pub(super) modules: BTreeMap<String, Report>,
    pub(super) views: BTreeSet<DifferingView>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct DifferingView {
    name: String,
    /// The view version whose rows differ.
    version: u32,
    keeps_rows: bool,
}

impl Progress {
    pub(super) fn sum(revision: u64, shards: &[Self]) -> Self {
        let percent = shards.iter().map(|it| it.percent).sum::<u64>() / shards.len().max(1) as u64;
        let mut sum = Self {
            revision,
            percent,
            ..Self::default()
        };
        for shard in shards {
            sum.views.extend(shard.views.iter().cloned());
            for (module, report) in &shard.modules {
                sum.modules.entry(module.clone()).or_default().add(report);
            }
        }
        sum
    }

    pub(super) fn report(&self, module: &str) -> Report {
        let mut report = self.modules.get(module).cloned().unwrap_or_default();
        report.views = self.views.iter().map(|it| it.name.clone()).collect();
        report.states.retain(|it| it.changed > 0);
        report
    }

    pub(super) fn add_differing_views(
        &mut self,
        views: BTreeSet<String>,
        keeps_rows: bool,
        active: &Installed,
    ) {
        self.views
            .extend(views.into_iter().map(|name| DifferingView {
                version: active.index.view_version(&name).version,
                keeps_rows: keeps_rows && active.can_keep_rows(&name),
                name,
            }));
    }

    /// Returns the module index updated for the views whose rows differ under the new code. Each is marked either for
    /// a rebuild or as keeping its rows. Returns `None` if nothing changes.
    pub(super) fn next_index(&self, active: &Installed) -> Option<Index> {
        let mut index = active.index.clone();
        for DifferingView {
            name,
            version,
            keeps_rows,
        } in &self.views
        {
            let (built, code) = (index.view_version(name), active.view_code_revision(name));
            match keeps_rows {
                _ if built.version != *version => continue,
                true if built.kept == Some(code) => continue,
                true => index.keep_rows(name, code),
                false => index.rebuild(name),
            }
            index.revision = active.index.revision + 1;
        }
        (index.revision > active.index.revision).then_some(index)
    }
}
