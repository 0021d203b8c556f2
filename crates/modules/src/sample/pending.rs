//! Checks the bodies of a shard's pending timers, schedules, effects and calls against the schemas of the module
//! version being deployed.

use std::collections::BTreeSet;
use std::time::Instant;

use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::Attempt;
use phalanx_actors::format::calls::provider_key;
use phalanx_actors::format::effects::transactions::TRANSACTION_TYPE;
use phalanx_actors::format::effects::{JsonCommand, PendingEffect};
use phalanx_actors::hidden::{self, CALL_TYPE};
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_answers::modules::ReasonCode;
use phalanx_answers::modules::plan::PendingCommands;
use phalanx_cluster::effects::schedule::{self, Schedule};
use phalanx_journal::EffectRange;
use serde_json::Value;

use super::{MAX_OVERRUN, Sampler};
use crate::compatibility;
use crate::error::not_ready;
use crate::schemas::{self, fields};

/// The maximum warnings per shard.
const MAX_FINDINGS: usize = 3;
const PAGE_EFFECTS: usize = 512;

impl Sampler<'_> {
    pub(super) fn check_pending(
        &mut self,
        changed: &BTreeSet<(&str, &str)>,
        narrowed: &BTreeSet<String>,
        until: Instant,
    ) -> Result<(), Failure> {
        if changed.is_empty() && narrowed.is_empty() {
            return Ok(());
        }
        let (shard, deadline) = (self.shard, self.deadline.max(Instant::now() + MAX_OVERRUN));
        let warning = format!(
            "timed out before all pending timers and effects of shard {shard} were checked"
        );
        // Calls are never timers, so skip timers if only calls changed.
        let pending =
            match narrowed.is_empty() && changed.iter().all(|(kind, _)| *kind == CALL_TYPE) {
                true => EffectRange::ready(self.shard),
                false => EffectRange::pending(self.shard),
            };
        for mut range in [pending, EffectRange::parked(self.shard)] {
            loop {
                let page = self
                    .journal
                    .effects(&range, PAGE_EFFECTS, |_| false)
                    .map_err(not_ready)?;
                for effect in &page.effects {
                    if Instant::now() > deadline {
                        self.found.warnings.push(warning);
                        return Ok(());
                    }
                    self.check_effect(effect, changed)?;
                    if narrowed.contains(effect.id.source.aggregate_type()) {
                        self.check_import(effect);
                    }
                }
                let Some(next) = page.next.filter(|_| page.has_more) else {
                    break;
                };
                if Instant::now() > until {
                    self.found.warnings.push(warning);
                    return Ok(());
                }
                range = range.starting_at(&next);
            }
        }
        Ok(())
    }

    /// Refuses a version that lacks the import for one of its module's pending effects.
    fn check_import(&mut self, effect: &PendingEffect) {
        let source = effect.id.source.aggregate_type();
        if let Some(missing) = self.missing_import(source, &effect.delivery) {
            let detail = format!("the effect {} is still pending, but {missing}", effect.id);
            let refusal = self.survey.refusals.entry(missing);
            refusal.or_insert(ReasonCode::PendingCommand.because(detail));
        }
    }

    /// An effect's id, unless that would name an aggregate of other code than is being deployed.
    fn shown_id(&self, effect: &PendingEffect) -> String {
        let kind = effect.id.source.aggregate_type();
        let owner = self.next.aggregate(kind).map(|(owner, _)| owner);
        match hidden::is_hidden(kind) || owner.is_some_and(|it| self.next.is_deployed(it)) {
            true => effect.id.to_string(),
            false => format!("of an aggregate of `{kind}`"),
        }
    }

    /// Warns if the new module version would change a pending call's HTTP request. This is not an error, because the
    /// deployment may be the fix for a failing request.
    fn compare_requests(&mut self, effect: &PendingEffect) {
        let JsonCommand { name, body } = &effect.delivery.command;
        let attempt = Attempt::new(provider_key(effect)).declared_at(effect.time_us);
        let request = |types: &TypeRegistry| {
            let call = types.call(name)?.of_module()?;
            call.request(body, &attempt).ok()
        };
        if self.found.warnings.len() < MAX_FINDINGS
            && let Some(sent) = request(self.active)
            && request(self.candidate) != Some(sent)
        {
            let id = self.shown_id(effect);
            self.found.warnings.push(format!(
                "the pending call {id} would send a different request with the same idempotency key; a provider that has \
                 seen the key may refuse it"
            ));
        }
    }

    fn check_effect(
        &mut self,
        effect: &PendingEffect,
        changed: &BTreeSet<(&str, &str)>,
    ) -> Result<(), Failure> {
        let (source, delivery) = (&effect.id.source, &effect.delivery);
        let mut commands = vec![(delivery.target.clone(), delivery.command.clone(), None)];
        commands.extend(
            delivery
                .replies()
                .map(|it| (source.clone(), it.command.clone(), Some(it))),
        );
        if delivery.timer.is_some() && source.aggregate_type() == Schedule::TYPE {
            let scheduled =
                schedule::command_of(self.journal, self.shard, source).map_err(not_ready)?;
            commands.extend(scheduled.map(|(target, command)| (target, command, None)));
        }
        if let Some(name) = delivery.call_name()
            && changed.contains(&(CALL_TYPE, name))
        {
            self.compare_requests(effect);
        }
        for (target, command, reply) in commands {
            let (kind, name) = match command.transaction() {
                Some(name) => (TRANSACTION_TYPE, name),
                None => (target.aggregate_type(), command.name.as_str()),
            };
            let body = &command.body;
            if !changed.contains(&(kind, name)) {
                continue;
            }
            let check = |types: &TypeRegistry| match reply {
                Some(reply) => types.check_reply(kind, delivery, reply),
                None if kind == CALL_TYPE => types.check_call(name, body),
                None if kind == TRANSACTION_TYPE => types.check_transaction(name, body),
                None => types.check_command(kind, name, body.as_bytes(), true),
            };
            let id = self.shown_id(effect);
            let pending = || {
                let what = if delivery.timer.is_some() {
                    "timer"
                } else {
                    "effect"
                };
                let action = match kind {
                    CALL_TYPE => format!("make the call `{name}`"),
                    TRANSACTION_TYPE => format!("send the transaction `{name}`"),
                    _ => format!("send `{name}` to {target}"),
                };
                format!("the {what} {id} is still waiting to {action}")
            };
            let subject = format!("{kind}/{name}");
            if !self.survey.refusals.contains_key(&subject)
                && let Err(failure) = check(self.candidate)
            {
                if [FailureKind::NotReady, FailureKind::Overloaded].contains(&failure.kind) {
                    return Err(failure);
                }
                let has_owner = compatibility::input(self.before, kind, name).is_some();
                if has_owner && check(self.active).is_err() {
                    continue;
                }
                // The failure's own list of commands is for clients, and lacks the internal ones.
                let is_command = ![CALL_TYPE, TRANSACTION_TYPE].contains(&kind);
                let why = if is_command && failure.kind == FailureKind::UnknownCommand {
                    format!("`{kind}` has no command `{name}`; keep it until none is pending")
                } else {
                    failure.detail
                };
                let detail = format!("{}, but this version would refuse it: {why}", pending());
                self.survey
                    .refusals
                    .insert(subject.clone(), ReasonCode::PendingCommand.because(detail));
            }
            let [old, new] =
                [self.before, self.next].map(|it| compatibility::input(it, kind, name));
            let both = old.zip(new);
            if both.is_some_and(|((_, old), (_, new))| old.schema == new.schema) {
                continue;
            }
            let lost = both
                .filter(|(_, (_, new))| !fields::is_open(&new.schema))
                .and_then(|((_, old), (_, new))| {
                    // A reply command gets the effect's outcome in one of its fields when it is sent. Fill
                    // in that field now, so that it is checked too.
                    let sent = reply.map_or_else(|| body.clone(), |it| it.filled("").body);
                    let sent: Value = serde_json::from_str(&sent).ok()?;
                    schemas::lost_field(&old.schema, &new.schema, &sent)
                });
            let counted = PendingCommands {
                aggregate_type: (![CALL_TYPE, TRANSACTION_TYPE].contains(&kind))
                    .then(|| kind.to_owned()),
                name: command.name.clone(),
                count: 1,
                losing: u64::from(lost.is_some()),
            };
            counted.add_to(&mut self.survey.pending);
            if let Some(path) = lost
                && !self.survey.refusals.contains_key(&subject)
            {
                let detail = format!(
                    "{} with the field `{path}`, but this version would ignore that field; keep it in the schema \
                     until nothing pending uses it",
                    pending()
                );
                self.survey
                    .record_loss(subject, ReasonCode::PendingCommand.because(detail));
            }
        }
        Ok(())
    }
}
