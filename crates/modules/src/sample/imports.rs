//! Looks for the effects of a module's former version that the new one could not send, because it lacks their import.
//! No manifest shows a module's effects.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_actors::format::effects::{self, Action, Delivery};
use phalanx_actors::format::modules::revision_of;
use phalanx_actors::modules::contracts::{Kind, Part};
use phalanx_actors::modules::manifest::Manifest;
use phalanx_actors::names::StreamName;
use phalanx_actors::replay::ports::{Journal as _, JournalError};
use phalanx_answers::modules::ReasonCode;

use super::Sampler;

/// The newest events of this many sampled streams per type are searched.
const MAX_STREAMS: usize = 256;
const NEWEST_EVENTS: usize = 64;

impl Sampler<'_> {
    /// The active and the new manifest of the module that has an aggregate type.
    fn manifests_of(&self, kind: &str) -> Option<[&Manifest; 2]> {
        let (old, new) = (self.before.aggregate(kind)?.0, self.next.aggregate(kind)?.0);
        let (old, new) = (self.before.module(old)?, self.next.module(new)?);
        Some([old.manifest(), new.manifest()])
    }

    /// The aggregate types whose module loses something that their effects may have used.
    pub(super) fn narrowed_types(&self) -> BTreeSet<String> {
        let is_narrowed = |[old, new]: [&Manifest; 2]| {
            let is_moved =
                |it: Part<'_>| !new.owns(it) && self.candidate.contracts().owner(it).is_some();
            let is_dropped = |it: Part<'_>| new.needs_import(it) && new.import(it).is_none();
            !new.is_unbounded()
                && (old.is_unbounded()
                    || old.claims != new.claims
                    || old.subjects().any(is_moved)
                    || old.imports.iter().map(|it| it.part()).any(is_dropped))
        };
        let kinds = self.next.aggregates().map(|(_, it)| &it.name);
        let narrowed = kinds.filter(|kind| self.manifests_of(kind).is_some_and(is_narrowed));
        narrowed.cloned().collect()
    }

    /// What the new version lacks for an effect of an aggregate of the type `source`.
    pub(super) fn missing_import(&self, source: &str, delivery: &Delivery) -> Option<String> {
        let ([old, new], contracts) = (self.manifests_of(source)?, self.candidate.contracts());
        let part = Part::sent(delivery.target.aggregate_type(), &delivery.command)?;
        // Otherwise the module removes something of its own, which other checks report.
        let is_foreign = contracts.owner(part).is_some() || old.import(part).is_some();
        let missing = new
            .check_use(contracts, part)
            .err()
            .filter(|_| is_foreign)?;
        Some(missing.to_string())
    }

    fn missing_claim(&self, source: &str, delivery: &Delivery) -> Option<String> {
        let [_, new] = self.manifests_of(source)?;
        let is_claim = Part::sent(delivery.target.aggregate_type(), &delivery.command).is_none();
        let has_any = !new.claims.is_empty() || new.imports.iter().any(|it| it.kind == Kind::Claim);
        (is_claim && !has_any)
            .then(|| "it declares no claim; add `claims: [NAME]` to the module".to_owned())
    }

    /// Searches what the active version has stored in `streams`, which are of the type `kind`.
    pub(super) fn check_former_effects(
        &mut self,
        kind: &str,
        streams: &[(StreamName, u64)],
    ) -> Result<(), JournalError> {
        let Some((owner, _)) = self.before.aggregate(kind) else {
            return Ok(());
        };
        let (journal, activated) = (self.journal, self.before.entry(owner).revision);
        for (stream, _) in streams.iter().take(MAX_STREAMS) {
            let listed = journal.list_streams(self.shard, kind, stream.id(), None, 1)?;
            let length = listed.first().map_or(0, |(_, length)| *length);
            let first = length.saturating_sub(NEWEST_EVENTS as u64) + 1;
            let mut records = journal.peek_stream(self.shard, stream, first, NEWEST_EVENTS)?;
            records.retain(|it| revision_of(it) >= Some(activated));
            let sections = records.iter().filter_map(|it| effects::section(it).ok());
            for effect in sections.flat_map(|it| it.effects) {
                if let Action::Deliver(delivery) = &effect.action
                    && let Some(missing) = (self.missing_import(kind, delivery))
                        .or_else(|| self.missing_claim(kind, delivery))
                {
                    let loss = ReasonCode::InUse.because(format!(
                        "the active version has stored an effect of `{kind}` that would fail this one: {missing}"
                    ));
                    self.survey.record_loss(missing, loss);
                }
            }
            if Instant::now() > self.deadline {
                break;
            }
        }
        Ok(())
    }
}
