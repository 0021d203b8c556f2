//! Applies a batch of messages from one partition of a source.
//!
//! The commands of one aggregate run in order, and stop at the first that gets no outcome. Different aggregates run
//! concurrently. A transaction may touch any aggregate, so its message runs alone. A message that must wait for a
//! parked one runs no command.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::runtime::inboxes::InboxDefinition;
use phalanx_outbox::{EarlyMessages, Holds, Lane, MessageOutcome, ShardPositions, SourceMessage};

use crate::Context;
use crate::error::MessageError;
use crate::mapping::{MAX_COMMANDS, Mapper};
use crate::metrics::{inbox_events, register_inbox};
use crate::run::{self, CONCURRENT_AGGREGATES, Run, Step};
use crate::source_message::{self, Explain, MappedMessage};

/// The time limit for each of a batch's two phases: mapping messages, and starting their commands. Remaining messages
/// go to the next batch, so that the source's offset keeps advancing and a pause takes effect soon.
const TIME_SLICE: Duration = Duration::from_millis(500);
/// For this long after a node has installed a deployment, a shard's leader may still run the previous code.
const DEPLOYMENT_SPREAD: Duration = Duration::from_secs(3);

type Applied = (Vec<MessageOutcome>, ShardPositions);

fn unavailable(reason: &str) -> Applied {
    (
        vec![MessageOutcome::Unavailable(reason.to_owned())],
        ShardPositions::new(),
    )
}

fn is_invalid(outcome: &MessageOutcome) -> bool {
    matches!(outcome, MessageOutcome::Invalid { .. })
}

/// Does the work of [`phalanx_outbox::SourceInbox::apply`] for the inbox `name`.
pub async fn apply_batch(
    node: Context<'_>,
    explain: Explain<'_>,
    name: &str,
    messages: &[SourceMessage],
    holds: Holds,
    early: Option<&dyn EarlyMessages>,
) -> Applied {
    let began = Instant::now();
    let types = node.router.current_types();
    let Some(inbox) = types.inboxes().get(name) else {
        return unavailable(&format!("there is no inbox `{name}`"));
    };
    let mapper = Mapper {
        inbox,
        types: &types,
    };
    let (mapped, mut outcomes) = Box::pin(map_all(node, explain, &mapper, messages, holds)).await;
    // Outdated modules could ignore or refuse a message that the current ones accept.
    let needs_current_modules = inbox.is_of_module() || outcomes.iter().any(is_invalid);
    if needs_current_modules && node.may_be_behind(began).await {
        return unavailable(&explain(MessageError::ModulesBehind).detail);
    }
    let batch = Batch {
        node,
        explain,
        inbox,
        originals: messages,
        messages: &mapped,
        early,
        began: Instant::now(),
    };
    let positions = Box::pin(batch.run(&mut outcomes)).await;
    register_inbox(inbox.name);
    for (label, outcome) in [
        ("handled", MessageOutcome::Handled),
        ("ignored", MessageOutcome::Ignored),
    ] {
        let matching = mapped
            .iter()
            .zip(&outcomes)
            .filter(|(_, it)| **it == outcome);
        let events: usize = matching.map(|(message, _)| message.events.len()).sum();
        inbox_events(inbox.name, label).increment(events as u64);
    }
    (outcomes, positions)
}

/// Maps as many messages to commands as fit in one batch. Also returns the outcome that each message will have if its
/// commands succeed.
async fn map_all(
    node: Context<'_>,
    explain: Explain<'_>,
    mapper: &Mapper<'_>,
    messages: &[SourceMessage],
    mut holds: Holds,
) -> (Vec<MappedMessage>, Vec<MessageOutcome>) {
    let (began, mut commands) = (Instant::now(), 0);
    let (mut all, mut outcomes) = (Vec::new(), Vec::new());
    for message in messages {
        let key = Lane::of_key(message.key.as_deref());
        let (mapped, outcome) = match source_message::map(node, mapper, message).await {
            Ok(mapped) if mapped.commands.is_empty() => (mapped, MessageOutcome::Ignored),
            Ok(mapped) if holds.is_empty() || message.is_handled => {
                (mapped, MessageOutcome::Handled)
            }
            Ok(mapped) => {
                let lanes = Lane::of_aggregates(&mapped.targets(node));
                match holds.holder(message.offset, key, &lanes) {
                    Some(behind) => (
                        MappedMessage::default(),
                        MessageOutcome::Blocked { behind, lanes },
                    ),
                    None => (mapped, MessageOutcome::Handled),
                }
            }
            Err(error) => (
                MappedMessage::default(),
                source_message::mapping_failure(error, explain, key),
            ),
        };
        if let MessageOutcome::Invalid { lanes, .. } | MessageOutcome::Blocked { lanes, .. } =
            &outcome
        {
            holds.add(message.offset, lanes);
        }
        // If mapping failed with a temporary error, the aggregates that the message affects are unknown. End the
        // batch at that message, so that no later message overtakes it.
        let is_unavailable = matches!(outcome, MessageOutcome::Unavailable(_));
        commands += mapped.commands.len();
        all.push(mapped);
        outcomes.push(outcome);
        if is_unavailable || commands >= MAX_COMMANDS || began.elapsed() > TIME_SLICE {
            break;
        }
        if mapper.inbox.is_of_module() {
            // Yield between messages, because calls into the module engine block the Tokio worker thread.
            tokio::task::yield_now().await;
        }
    }
    (all, outcomes)
}

fn has_transaction(message: &MappedMessage) -> bool {
    let mut commands = message.commands.iter();
    commands.any(|(_, it)| it.command.transaction().is_some())
}

/// The commands for one aggregate. Maps the index of a message to the indexes of commands within that message.
type Queue = BTreeMap<usize, Vec<usize>>;

#[derive(Default)]
struct QueueResult {
    positions: Vec<Position>,
    /// The messages that did not complete, by their index.
    unfinished: Vec<(usize, MessageOutcome)>,
}

struct Batch<'a> {
    node: Context<'a>,
    explain: Explain<'a>,
    inbox: &'a InboxDefinition,
    originals: &'a [SourceMessage],
    messages: &'a [MappedMessage],
    early: Option<&'a dyn EarlyMessages>,
    began: Instant,
}

impl Batch<'_> {
    /// Runs the commands, and corrects the outcomes of the messages that did not complete.
    async fn run(&self, outcomes: &mut Vec<MessageOutcome>) -> ShardPositions {
        let (mut positions, mut next) = (ShardPositions::new(), 0_usize);
        let mut unfinished: Vec<(usize, MessageOutcome)> = Vec::new();
        while next < self.messages.len() && unfinished.is_empty() {
            let rest = &self.messages[next..];
            let count = rest
                .iter()
                .position(has_transaction)
                .unwrap_or(rest.len())
                .max(1);
            let mut queues = Vec::new();
            for queue in self.queues(next..next + count) {
                queues.push(self.run_queue(queue));
            }
            let running = stream::iter(queues).buffer_unordered(CONCURRENT_AGGREGATES);
            let results: Vec<QueueResult> = running.collect().await;
            for result in results {
                unfinished.extend(result.unfinished);
                for Position { shard, number } in result.positions {
                    let highest = positions.entry(shard).or_default();
                    *highest = number.max(*highest);
                }
            }
            next += count;
        }
        outcomes.truncate(next);
        let has_invalid = unfinished.iter().any(|(_, it)| is_invalid(it));
        let is_in_doubt = has_invalid && self.may_have_mixed_code().await;
        for (index, mut outcome) in unfinished {
            if is_in_doubt && is_invalid(&outcome) {
                let reason = "a command failed, possibly because a deployment had not yet reached every node";
                outcome = MessageOutcome::Unavailable(reason.to_owned());
            }
            if outcome > outcomes[index] {
                outcomes[index] = outcome;
            }
        }
        positions
    }

    /// Whether this node may have mapped a message with one module version, while the shard's leader decided its
    /// commands with another.
    async fn may_have_mixed_code(&self) -> bool {
        let router = self.node.router;
        let since = match router.has_peers() && router.revisions().number() > 0 {
            true => self.began.checked_sub(DEPLOYMENT_SPREAD),
            false => None,
        };
        self.node.may_be_behind(since.unwrap_or(self.began)).await
    }

    fn queues(&self, indexes: Range<usize>) -> Vec<Queue> {
        let mut by_target: BTreeMap<Option<&StreamName>, Queue> = BTreeMap::new();
        for (index, message) in indexes.clone().zip(&self.messages[indexes]) {
            let is_concurrent = !has_transaction(message);
            for (number, (_, command)) in message.commands.iter().enumerate() {
                let queue = by_target.entry(is_concurrent.then_some(&command.target));
                queue.or_default().entry(index).or_default().push(number);
            }
        }
        by_target.into_values().collect()
    }

    async fn run_queue(&self, queue: Queue) -> QueueResult {
        let mut result = QueueResult::default();
        for (index, numbers) in queue {
            // The first message always runs, so that every batch makes progress.
            if !result.unfinished.is_empty() || (index > 0 && self.began.elapsed() > TIME_SLICE) {
                result.unfinished.push((index, MessageOutcome::Postponed));
                continue;
            }
            let message = &self.messages[index];
            let mut steps: Vec<Step<'_>> = Vec::with_capacity(numbers.len());
            for number in numbers {
                let (event, command) = &message.commands[number];
                steps.push((number, &message.events[*event], command));
            }
            if let Some(early) = self.early {
                let targets =
                    Vec::from_iter(steps.iter().flat_map(|it| run::targets(self.node, it.2)));
                if early
                    .come_before(self.originals[index].offset, targets)
                    .await
                {
                    result.unfinished.push((index, MessageOutcome::Postponed));
                    continue;
                }
            }
            // Each message gets its own `Run`, and therefore its own deadline.
            let principal = format!("inbox:{}", self.inbox.name);
            let run = Run::new(self.node, self.inbox, &message.headers, Some(principal));
            let finished = Box::pin(run.in_order(steps)).await;
            for (_, command) in finished {
                match command {
                    Ok(command) => result.positions.extend(command.stored_at()),
                    // A record of release 0.6.0 has no checksum of its event, so another mapping looks like other data.
                    Err(error)
                        if matches!(error.cause(), MessageError::Conflict(_))
                            && self.originals[index].is_handled => {}
                    Err(error) => {
                        let targets = message.targets(self.node);
                        let outcome = source_message::command_failure(error, self.explain, targets);
                        result.unfinished.push((index, outcome));
                    }
                }
            }
        }
        result
    }
}
