//! Warns that changing a type's `unique` functions reindexes its existing aggregates, and reports the values of
//! the sampled aggregates that are duplicates or vanish.

use std::collections::BTreeMap;

use phalanx_actors::modules::manifest::{AggregateManifest, UniqueManifest};
use phalanx_actors::names::StreamName;
use phalanx_actors::runtime::unique::UniqueValue;
use phalanx_answers::modules::ReasonCode;
use serde::{Deserialize, Serialize};

use super::Survey;
use crate::loader::Installed;

/// The maximum number of unique values that a shard reports per aggregate type.
const MAX_VALUES: usize = 8192;

/// The values that new or changed `unique` functions return for the sampled states, by aggregate type. Duplicates may
/// be in different shards, so only the deploying node can find them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SampledValues(BTreeMap<String, Vec<SampledValue>>);

#[derive(Debug, Serialize, Deserialize)]
struct SampledValue {
    function: String,
    hash: String,
    id: String,
}

impl SampledValues {
    /// Records the values that new or changed `unique` functions return for one aggregate. `old` and `new` are the
    /// active and the new manifest of its type.
    pub(super) fn record(
        &mut self,
        (old, new): (&AggregateManifest, &AggregateManifest),
        stream: &StreamName,
        values: &[UniqueValue],
    ) {
        for function in changed(old, new) {
            let noted = self.0.entry(new.name.clone()).or_default();
            let own = values.iter().filter(|it| it.name == function.name);
            noted.extend(own.map(|it| SampledValue {
                function: it.name.clone(),
                hash: it.claim.id().to_owned(),
                id: stream.id().to_owned(),
            }));
            noted.truncate(MAX_VALUES);
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        for (kind, values) in other.0 {
            self.0.entry(kind).or_default().extend(values);
        }
    }

    /// Warns of changed `unique` functions, and of duplicates among the sampled values. A new aggregate type gets no
    /// warning, because it has no aggregates yet.
    pub(crate) fn warnings(&self, active: &Installed, next: &Installed) -> Vec<String> {
        let mut warnings = Vec::new();
        for (module, new) in next.aggregates().filter(|(_, it)| !it.unique.is_empty()) {
            let kind = &new.name;
            let Some((_, old)) = active.aggregate(kind) else {
                continue;
            };
            if old.unique.len() != new.unique.len() || changed(old, new).next().is_some() {
                warnings.push(format!(
                    "this deployment changes the `unique` functions of `{kind}`, so all existing aggregates of that \
                     type will be reindexed. Until that finishes, commands that set a new unique value get 503; \
                     `phalanx modules show {module}` shows the progress"
                ));
            }
            for (function, [first, second]) in self.duplicates(kind) {
                warnings.push(format!(
                    "{kind}/{first} and {kind}/{second} already share a value of `unique.{function}`, and both will \
                     keep that value. After reindexing, `phalanx modules show {module}` lists the duplicates"
                ));
            }
        }
        warnings
    }

    /// For each `unique` function with duplicates, returns the ids of two aggregates that share a value.
    fn duplicates(&self, kind: &str) -> BTreeMap<&str, [&str; 2]> {
        let (mut holders, mut pairs) = (BTreeMap::new(), BTreeMap::new());
        for value in self.0.get(kind).into_iter().flatten() {
            if let Some(other) = holders.insert(&value.hash, value.id.as_str()) {
                let mut ids = [other, value.id.as_str()];
                ids.sort_unstable();
                pairs.insert(value.function.as_str(), ids);
            }
        }
        pairs
    }
}

/// Counts the sampled values that the new code no longer returns, by aggregate type and function. That happens to an
/// unchanged function too, if the state renames the field that it reads.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct VanishedValues(BTreeMap<String, BTreeMap<String, Vanished>>);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Vanished {
    /// The values that the active code returns.
    before: usize,
    count: usize,
    /// The id of an aggregate that loses a value.
    example: Option<String>,
}

impl VanishedValues {
    /// Counts one aggregate's values under the active and the new code. A value that only changes does not vanish.
    pub(super) fn record(
        &mut self,
        new: &AggregateManifest,
        id: &str,
        values: &[Vec<UniqueValue>; 2],
    ) {
        for function in &new.unique {
            let [before, after] = values
                .each_ref()
                .map(|all| all.iter().filter(|it| it.name == function.name).count());
            let vanished = Vanished {
                before,
                count: before.saturating_sub(after),
                example: (after < before).then(|| id.to_owned()),
            };
            self.add_one(&new.name, &function.name, vanished);
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        for (kind, functions) in other.0 {
            for (function, vanished) in functions {
                self.add_one(&kind, &function, vanished);
            }
        }
    }

    fn add_one(&mut self, kind: &str, function: &str, vanished: Vanished) {
        let functions = self.0.entry(kind.to_owned()).or_default();
        let sum = functions.entry(function.to_owned()).or_default();
        sum.before += vanished.before;
        sum.count += vanished.count;
        sum.example = sum.example.take().or(vanished.example);
    }
}

impl Survey {
    /// Turns the counts of all shards into a loss for each function whose values all vanish, and a warning for each
    /// whose values partly do.
    pub(crate) fn judge_vanished_values(&mut self, next: &Installed) {
        for (kind, functions) in std::mem::take(&mut self.vanished).0 {
            if next.aggregate(&kind).is_none() {
                continue;
            }
            for (function, vanished) in functions {
                let (before, count) = (vanished.before, vanished.count);
                let Some(id) = vanished.example else { continue };
                let subject = format!("{kind} unique.{function}");
                let detail = format!(
                    "{count} of {before} sampled values of `unique.{function}` vanish, such as that of {kind}/{id}, so \
                     other aggregates could take them; make the function read the new state"
                );
                if count == before {
                    let loss = ReasonCode::ReplayDiverged.because(detail);
                    self.record_loss(subject, loss);
                } else {
                    self.warnings.insert(subject, detail);
                }
            }
        }
    }
}

/// The functions that are new, or whose source changed.
fn changed<'a>(
    old: &'a AggregateManifest,
    new: &'a AggregateManifest,
) -> impl Iterator<Item = &'a UniqueManifest> {
    new.unique.iter().filter(move |function| {
        (old.unique.iter()).all(|it| it.name != function.name || it.code_hash != function.code_hash)
    })
}
