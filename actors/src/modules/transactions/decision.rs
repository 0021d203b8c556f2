//! Decides a module's transaction, once its participants have lent their states.

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use tokio::sync::SemaphorePermit;

use super::{Participant, TransactionCode};
use crate::api::metadata::Metadata;
use crate::api::request::{Answer, Failure};
use crate::api::transaction::members::Members;
use crate::api::transaction::{Abort, Tx};
use crate::format::effects::JsonCommand;
use crate::format::variant::Mismatch;
use crate::modules::batches::Batched;
use crate::modules::commands::{Command, LARGE_STATE_BYTES, trim};
use crate::modules::contracts::{Contracts, visible_state};
use crate::modules::request::{Invalid, Request, ScriptError, Sent, read_reply};
use crate::modules::revision::Revisions;
use crate::modules::state::{Cached, State};
use crate::runtime::types::{Sender, malformed};

/// The step of a failure in the transaction's own functions. Must match `runtime/main.js`.
const OWN_STEP: usize = 1;

/// A request for a module's transaction, whose participants are known.
pub(crate) struct ModuleTransaction {
    pub(super) code: Arc<TransactionCode>,
    pub(super) contracts: Arc<Contracts>,
    pub(super) participants: Vec<Participant>,
    pub(super) body: Box<RawValue>,
    pub(super) trims: bool,
    /// The engine's reply, if the transaction has already run as part of a batch.
    pub(super) batched: Option<Result<String, ScriptError>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::modules) struct TransactionContext<'a> {
    now: i64,
    principal: Option<&'a str>,
    occurred_at: Option<i64>,
    #[serde(skip_serializing_if = "Metadata::is_empty")]
    metadata: Metadata<'a>,
    sequences: Vec<u64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Decided {
    #[serde(rename = "notCached")]
    not_cached: bool,
    invalid: Option<Invalid>,
    rejection: Option<Rejection>,
    commands: Vec<Sent>,
    /// The replies to the first few commands, which the engine has decided in the same call.
    decisions: Vec<Box<RawValue>>,
}

#[derive(Debug, Deserialize)]
struct Rejection {
    code: String,
    detail: String,
    fields: Map<String, Value>,
}

fn cached(members: &dyn Members, participant: &Participant) -> Option<Cached> {
    let state = members.state(participant.index).downcast_ref::<State>()?;
    state.cached().filter(|_| participant.is_own)
}

/// Whether the engine can go on to decide the transaction's commands.
fn are_small(states: &[Option<Box<RawValue>>]) -> bool {
    let is_small = |state: &RawValue| state.get().len() < LARGE_STATE_BYTES;
    states.iter().all(|it| it.as_deref().is_some_and(is_small))
}

impl ModuleTransaction {
    /// The request to add to a batch, if all participants are small states of modules.
    pub(crate) fn batch_input(&self, members: &dyn Members) -> Option<String> {
        let small_json = |it: &Participant| {
            let state = members.state(it.index).downcast_ref::<State>()?;
            let is_small = state.known_bytes() < LARGE_STATE_BYTES && state.unserialized().0 == 0;
            is_small.then(|| self.state(members, it).ok())
        };
        let states: Vec<_> = (self.participants.iter().map(small_json)).collect::<Option<_>>()?;
        let context = self.context(members);
        let request = self.request(&states, None, &context, true);
        request.text().ok().filter(|_| are_small(&states))
    }

    /// Shares an engine's round trip with concurrent commands and transactions. If that is not possible, returns the
    /// permit to hold during [`Self::decide`].
    pub(crate) async fn join_batch<'r>(
        &mut self,
        input: String,
        revisions: &'r Revisions,
    ) -> Option<SemaphorePermit<'r>> {
        let code = &self.code.code;
        match (code.batches.call(&*code.script, revisions, input, None)).await {
            Batched::Replied(output) => self.batched = Some(output.map(|(text, _)| text)),
            Batched::Alone(turn) => return turn,
        }
        None
    }

    pub(crate) fn decide(mut self, tx: &mut Tx<'_>) -> Result<(), Abort<Box<Answer>>> {
        let decided = self.call(tx.members()).map_err(|it| tx.fail(it))?;
        let (code, participants) = (&*self.code, &self.participants);
        if let Some(rejection) = decided.rejection {
            return Err(Abort(Some(Box::new(code.answer(rejection)))));
        }
        let is_loose = code.code.makes_loose_bodies();
        let sender = match is_loose {
            true => Sender::Program,
            false => Sender::Client,
        };
        let mut decisions = decided.decisions.into_iter();
        for sent in &decided.commands {
            let recipient = code.recipient(&self.contracts, participants, sent);
            let recipient = recipient.map_err(|it| tx.fail(it))?;
            let Participant { index, kind, .. } = recipient;
            let JsonCommand { name, body } = &sent.command;
            let checked = kind.check_schema(name, body.as_bytes(), sender);
            let mut parsed = checked.and_then(|()| kind.rules.parse_command(name, body.as_bytes()));
            if let Ok(command) = &mut parsed
                && is_loose
            {
                trim(command);
            }
            let command = parsed
                .as_mut()
                .ok()
                .and_then(|it| it.downcast_mut::<Command>());
            if let (Some(decision), Some(command)) = (decisions.next(), command)
                && recipient.is_own
            {
                command.decided = Some(decision);
            }
            tx.send_parsed(*index, name, parsed)?;
        }
        Ok(())
    }

    /// A participant's state, as far as the module may see it.
    fn state(&self, members: &dyn Members, of: &Participant) -> Result<Box<RawValue>, Failure> {
        let state = members.state_json(of.index)?;
        Ok(visible_state(
            &self.code.code.manifest,
            &of.target.r#type,
            state,
        ))
    }

    fn context<'a>(&self, members: &'a dyn Members) -> TransactionContext<'a> {
        let sequences = (self.participants.iter()).map(|it| members.sequence_number(it.index));
        TransactionContext {
            now: members.now().as_millisecond(),
            principal: members.principal(),
            occurred_at: members.occurred_at().map(Timestamp::as_millisecond),
            metadata: members.metadata(),
            sequences: sequences.collect(),
        }
    }

    fn request<'a>(
        &'a self,
        states: &'a [Option<Box<RawValue>>],
        tokens: Option<&'a [Option<u64>]>,
        context: &'a TransactionContext<'a>,
        decides_commands: bool,
    ) -> Request<'a> {
        let targets = self.participants.iter().map(|it| &it.target);
        Request::Transact {
            transaction: self.code.description.name,
            states,
            tokens,
            body: &self.body,
            context,
            targets: decides_commands.then(|| targets.collect()),
            trims: self.trims,
        }
    }

    fn call(&mut self, members: &dyn Members) -> Result<Decided, Failure> {
        let decided = match self.batched.take() {
            Some(Err(error)) if is_of_command(&error) => self.call_alone(members, false)?,
            Some(reply) => read_reply(&reply?)?,
            None => self.call_alone(members, true)?,
        };
        match decided.invalid {
            Some(invalid) => Err(malformed(invalid.into())),
            None => Ok(decided),
        }
    }

    fn call_alone(
        &self,
        members: &dyn Members,
        mut may_decide_commands: bool,
    ) -> Result<Decided, Failure> {
        let (participants, context) = (&self.participants, self.context(members));
        // A large state is cached in an engine. The first such engine decides, and gets only the other states.
        let first = participants.iter().find_map(|it| cached(members, it));
        let mut engine = first.map(|it| it.engine);
        loop {
            let token = |it| {
                cached(members, it)
                    .filter(|it| Some(it.engine) == engine)
                    .map(|it| it.token)
            };
            let tokens = Vec::from_iter(participants.iter().map(token));
            let states = participants
                .iter()
                .zip(&tokens)
                .map(|(it, token)| token.is_none().then(|| self.state(members, it)).transpose());
            let states = states.collect::<Result<Vec<_>, _>>()?;
            let decides_commands = may_decide_commands && are_small(&states);
            let tokens = engine.map(|_| tokens.as_slice());
            let request = self.request(&states, tokens, &context, decides_commands);
            match request.send_to::<Decided>(&*self.code.code.script, engine) {
                Err(error) if decides_commands && is_of_command(&error) => {
                    may_decide_commands = false;
                }
                Ok((decided, _)) if decided.not_cached && engine.is_some() => engine = None,
                result => return Ok(result?.0),
            }
        }
    }
}

/// Whether one of the transaction's commands may have exceeded a limit. It must then fail in a call of its own, so that
/// the answer names it.
fn is_of_command(error: &ScriptError) -> bool {
    matches!(error, ScriptError::Failed { step, .. } if *step != OWN_STEP)
}

impl TransactionCode {
    fn answer(&self, rejection: Rejection) -> Answer {
        let Rejection {
            code,
            detail,
            fields,
        } = rejection;
        match self.rejections.check(&code, &fields.clone().into()) {
            Ok(()) => Answer::Rejected {
                code,
                detail,
                fields,
            },
            Err(Mismatch { pointer, detail }) => {
                let reason = format!("the rejection `{code}`, at `{pointer}`: {detail}");
                Answer::Failed(self.invalid_result("decide", &reason))
            }
        }
    }

    fn recipient<'a>(
        &self,
        contracts: &Contracts,
        participants: &'a [Participant],
        sent: &Sent,
    ) -> Result<&'a Participant, Failure> {
        let (kind, id, name) = (&sent.r#type, &sent.id, &sent.command.name);
        let is_it = |it: &&Participant| it.target.r#type == *kind && it.target.id == *id;
        let reason = match participants.iter().find(is_it) {
            Some(found) => match self.code.check_sent(contracts, kind, &sent.command) {
                Ok(()) if found.kind.rules.has_command(name) => return Ok(found),
                Ok(()) => format!("`{kind}` has no command `{name}`"),
                Err(error) => error.to_string(),
            },
            None => format!(
                "the transaction sends `{name}` to {kind}/{id}, which is not one of its `participants`"
            ),
        };
        Err(self.invalid_result("decide", &reason))
    }
}
