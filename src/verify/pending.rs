//! Checks that this binary can still parse the commands that an aggregate has yet to send. Like events, they are
//! stored, and may have been written by an older binary.

use std::sync::Arc;

use phalanx_actors::Aggregate as _;
use phalanx_actors::format::effects::JsonCommand;
use phalanx_actors::hidden::CALL_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_cluster::effects::schedule::{self, Schedule};
use phalanx_journal::{EffectRange, Journal};

/// The maximum number of failures to list per aggregate. The rest are only counted.
const MAX_NAMED: usize = 10;

/// Returns a description of the aggregate's pending commands that do not parse, or `None` if all of them parse.
pub(super) fn check(
    journal: &Journal,
    types: &TypeRegistry,
    shard: ShardId,
    stream: &StreamName,
) -> Result<Option<String>, JournalError> {
    let (mut named, mut unnamed) = (Vec::new(), 0);
    let mut outage = None;
    let renamed = |target: &StreamName, JsonCommand { name, body }: &JsonCommand| {
        types.check_renamed(
            stream.aggregate_type(),
            target.aggregate_type(),
            name,
            body.as_bytes(),
        )
    };
    let parse = |target: &StreamName, command: &JsonCommand| {
        if let Some(name) = command.transaction() {
            types.check_transaction(name, &command.body)?;
            return renamed(target, command);
        }
        let (name, body) = (&command.name, command.body.as_bytes());
        match target.aggregate_type() {
            CALL_TYPE => types.check_call(name, &command.body),
            kind => types
                .check_command(kind, name, body, true)
                .and_then(|()| renamed(target, command)),
        }
    };
    let mut note =
        |what: &str, target: &StreamName, name: &str, checked: Result<(), Failure>| match checked {
            Ok(()) => {}
            Err(failure) if failure.kind == FailureKind::Overloaded => outage = Some(failure),
            Err(_) if named.len() >= MAX_NAMED => unnamed += 1,
            Err(failure) => named.push(format!(
                "{what}, `{name}` for {target}, does not parse: {}",
                failure.detail
            )),
        };
    let mut has_timer = false;
    journal.for_each_effect(EffectRange::of_stream(shard, stream), |effect| {
        let (id, delivery) = (&effect.id, &effect.delivery);
        has_timer |= delivery.timer.is_some();
        let (target, command) = (&delivery.target, &delivery.command);
        note(
            &format!("effect {id}"),
            target,
            &command.name,
            parse(target, command),
        );
        for reply in delivery.replies() {
            let checked = types.check_reply(stream.aggregate_type(), delivery, reply);
            note(
                &format!("a reply to effect {id}"),
                stream,
                &reply.command.name,
                checked.and_then(|()| renamed(stream, &reply.command)),
            );
        }
    })?;
    // Until it is due, a scheduled command is stored in its schedule's first event, not in an effect.
    if has_timer
        && stream.aggregate_type() == Schedule::TYPE
        && let Some((target, command)) = schedule::command_of(journal, shard, stream)?
    {
        note(
            "the scheduled command",
            &target,
            &command.name,
            parse(&target, &command),
        );
    }
    if let Some(failure) = outage {
        return Err(JournalError::Io(Arc::new(failure)));
    }
    if unnamed > 0 {
        named.push(format!("and {unnamed} more"));
    }
    Ok((!named.is_empty()).then(|| named.join("; ")))
}
