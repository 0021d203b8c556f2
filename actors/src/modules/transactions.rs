//! Runs a module's named transaction. Its `participants` function lists the aggregates, and its `decide` function
//! turns their states into commands. Those commands then run as they do in a Rust transaction.

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::batches::Batched;
use super::commands::{Command, LARGE_STATE_BYTES, trim};
use super::converter::Converter;
use super::manifest::TransactionManifest;
use super::module::{Code, InvalidModule, VariantSchemas, check_rejections, describe_variants};
use super::names::intern;
use super::request::{Invalid, Request, ScriptError, Sent, read_reply};
use super::revision::Revisions;
use super::rules::read_object;
use super::state::State;
use crate::api::layout::Layout;
use crate::api::names::StreamName;
use crate::api::request::{Answer, Failure};
use crate::api::transaction::members::{self, InvalidTransaction};
use crate::api::transaction::{Abort, MAX_ITEMS, Participants, Tx, stream_name};
use crate::format::effects::JsonCommand;
use crate::format::variant::{self, Mismatch};
use crate::runtime::types::{
    Decide, ErasedType, Prepared, Sender, TransactionDescription, TypeRegistry, malformed,
};

/// The step of a failure in the transaction's own functions. Must match `runtime/main.js`.
const OWN_STEP: usize = 1;

#[derive(Debug)]
pub(crate) struct TransactionCode {
    pub(super) code: Arc<Code>,
    pub(crate) description: TransactionDescription,
    body: VariantSchemas,
    rejections: VariantSchemas,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TransactionContext<'a> {
    now: i64,
    principal: Option<&'a str>,
    occurred_at: Option<i64>,
    sequences: Vec<u64>,
}

#[derive(Debug, Default, Deserialize)]
struct Named {
    invalid: Option<Invalid>,
    participants: Vec<Target>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Target {
    r#type: String,
    id: String,
}

/// One item of the list that `participants` returned.
struct Participant {
    target: Target,
    /// This aggregate's index in the list of participants after duplicates are removed.
    index: usize,
    kind: Arc<ErasedType>,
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

/// A request's body, before its participants are known.
struct Body {
    /// The raw JSON, because re-serializing may change a float's last digit.
    json: Box<RawValue>,
    /// How it violates a plain JSON Schema.
    violation: Option<Mismatch>,
    /// Whether its undeclared fields are dropped, and not refused.
    trims: bool,
}

#[derive(Debug, Deserialize)]
struct Rejection {
    code: String,
    detail: String,
    fields: Map<String, Value>,
}

impl TransactionCode {
    pub(super) fn new(
        code: &Arc<Code>,
        manifest: &TransactionManifest,
    ) -> Result<Self, InvalidModule> {
        let TransactionManifest { body, rejections } = manifest;
        // The field name `index` is reserved: clients use it to tell a command's rejection from the transaction's own.
        check_rejections(rejections, &["index"])?;
        let name = intern(&body.name);
        Ok(Self {
            code: Arc::clone(code),
            description: TransactionDescription {
                name,
                description: body.description.clone(),
                schema: body.schema.clone(),
                rejections: describe_variants(rejections),
            },
            body: VariantSchemas::compile(name, std::slice::from_ref(body))?,
            rejections: VariantSchemas::compile(name, rejections)?,
        })
    }

    /// Validates a request's body, and calls the module's `participants` function on it. May block the thread.
    pub(crate) fn prepare(
        self: &Arc<Self>,
        types: &TypeRegistry,
        body: &[u8],
        layout: &Layout,
    ) -> Result<Prepared, InvalidTransaction> {
        let body = self.read_body(body, false)?;
        let named = self.participants_request(&body).send(&*self.code.script);
        self.prepared(types, body, named, layout)
    }

    /// Like [`Self::prepare`], but waits for an engine, and shares the round trip with concurrent requests.
    pub(crate) async fn prepare_in_batch(
        self: &Arc<Self>,
        types: &TypeRegistry,
        body: &[u8],
        layout: &Layout,
        revisions: &Revisions,
        trims: bool,
    ) -> Result<Prepared, InvalidTransaction> {
        let (body, script) = (self.read_body(body, trims)?, &*self.code.script);
        let request = self.participants_request(&body);
        let input = request.text().map_err(Failure::from)?;
        let named = match self.code.batches.call(script, revisions, input, None).await {
            Batched::Replied(output) => output.and_then(|(text, _)| read_reply(&text)),
            Batched::Alone(_turn) => request.send(script),
        };
        self.prepared(types, body, named, layout)
    }

    pub(crate) fn converter(&self) -> Option<Converter<'_>> {
        let name = self.description.name;
        (!self.body.is_checked_without_engine(name)).then(|| Converter {
            code: &self.code,
            kind: None,
            name,
        })
    }

    fn read_body(&self, body: &[u8], trims: bool) -> Result<Body, Failure> {
        let value = read_object(body).map_err(malformed)?;
        Ok(Body {
            violation: self.body.check(self.description.name, &value).err(),
            json: serde_json::from_slice(&variant::as_utf8(body))
                .map_err(|error| members::malformed("", error.to_string()))?,
            trims,
        })
    }

    fn participants_request<'a>(&self, body: &'a Body) -> Request<'a> {
        Request::Participants {
            transaction: self.description.name,
            body: &body.json,
            now: Timestamp::now().as_millisecond(),
            invalid: body.violation.is_some(),
        }
    }

    fn prepared(
        self: &Arc<Self>,
        types: &TypeRegistry,
        Body {
            json: body,
            violation,
            trims,
        }: Body,
        named: Result<Named, ScriptError>,
        layout: &Layout,
    ) -> Result<Prepared, InvalidTransaction> {
        let mut named = match named {
            Err(ScriptError::Failed { .. }) if violation.is_some() => Named::default(),
            reply => reply.map_err(Failure::from)?,
        };
        if let Some(violation) = violation
            .or(named.invalid.map(Mismatch::from))
            .map(malformed)
        {
            named
                .participants
                .retain(|it| types.get(&it.r#type).is_some());
            return match self.resolve(types, named.participants, layout) {
                Ok((streams, _)) => Ok(Prepared::new(streams, Err(violation))),
                Err(_) => Err(violation.into()),
            };
        }
        let (streams, participants) = self.resolve(types, named.participants, layout)?;
        let this = Arc::clone(self);
        let decide: Decide =
            Box::new(move |tx: &mut Tx<'_>| this.decide(tx, &participants, &body, trims));
        Ok(Prepared::new(streams, Ok(decide)))
    }

    fn resolve(
        &self,
        types: &TypeRegistry,
        targets: Vec<Target>,
        layout: &Layout,
    ) -> Result<(Vec<StreamName>, Vec<Participant>), InvalidTransaction> {
        // Duplicates count towards the limit too, because the engine is sent a copy of the state for each entry.
        if targets.len() > MAX_ITEMS {
            let detail = format!("a transaction may name at most {MAX_ITEMS} aggregates");
            return Err(members::malformed("", detail).into());
        }
        let (mut distinct, mut participants) = (Participants::new(), Vec::new());
        for target in targets {
            let name = &target.r#type;
            let Some(kind) = types.get(name).and(types.erased(name)).cloned() else {
                let reason = format!("there is no aggregate type `{name}`");
                return Err(self.invalid_result("participants", &reason).into());
            };
            let index = distinct.insert(stream_name(name, &target.id, None)?)?;
            participants.push(Participant {
                target,
                index,
                kind,
            });
        }
        Ok((distinct.finish(layout)?, participants))
    }

    fn decide(
        &self,
        tx: &mut Tx<'_>,
        participants: &[Participant],
        body: &RawValue,
        trims: bool,
    ) -> Result<(), Abort<Box<Answer>>> {
        let decided = self
            .call_decide(tx, participants, body, trims)
            .map_err(|it| tx.fail(it))?;
        if let Some(rejection) = decided.rejection {
            return Err(Abort(Some(Box::new(self.answer(rejection)))));
        }
        let mut decisions = decided.decisions.into_iter();
        for sent in &decided.commands {
            let Participant { index, kind, .. } = self
                .recipient(participants, sent)
                .map_err(|it| tx.fail(it))?;
            let JsonCommand { name, body } = &sent.command;
            let sender = match self.code.makes_loose_bodies() {
                true => Sender::Program,
                false => Sender::Client,
            };
            let checked = kind.check_schema(name, body.as_bytes(), sender);
            let mut parsed = checked.and_then(|()| kind.rules.parse_command(name, body.as_bytes()));
            if let Ok(command) = &mut parsed
                && self.code.makes_loose_bodies()
            {
                trim(command);
            }
            let command = parsed
                .as_mut()
                .ok()
                .and_then(|it| it.downcast_mut::<Command>());
            if let (Some(decision), Some(command)) = (decisions.next(), command) {
                command.decided = Some(decision);
            }
            tx.send_parsed(*index, name, parsed)?;
        }
        Ok(())
    }

    fn call_decide(
        &self,
        tx: &Tx<'_>,
        participants: &[Participant],
        body: &RawValue,
        trims: bool,
    ) -> Result<Decided, Failure> {
        let members = tx.members();
        let sequences = participants
            .iter()
            .map(|it| members.sequence_number(it.index));
        let context = TransactionContext {
            now: tx.now().as_millisecond(),
            principal: tx.principal(),
            occurred_at: tx.occurred_at().map(Timestamp::as_millisecond),
            sequences: sequences.collect(),
        };
        // A large state is cached in an engine. The first such engine decides, and gets only the other states.
        let cached = |it: &Participant| members.state(it.index).downcast_ref::<State>()?.cached();
        let mut engine = participants.iter().find_map(cached).map(|it| it.engine);
        let decided = loop {
            let token = |it| {
                cached(it)
                    .filter(|it| Some(it.engine) == engine)
                    .map(|it| it.token)
            };
            let tokens = Vec::from_iter(participants.iter().map(token));
            let states = participants.iter().zip(&tokens).map(|(it, token)| {
                token
                    .is_none()
                    .then(|| members.state_json(it.index))
                    .transpose()
            });
            let states = states.collect::<Result<Vec<_>, _>>()?;
            let call = |decides_commands: bool| {
                let request = Request::Transact {
                    transaction: self.description.name,
                    states: &states,
                    tokens: engine.map(|_| tokens.as_slice()),
                    body,
                    context: &context,
                    targets: decides_commands
                        .then(|| participants.iter().map(|it| &it.target).collect()),
                    trims,
                };
                request.send_to::<Decided>(&*self.code.script, engine)
            };
            let is_small = |state: &RawValue| state.get().len() < LARGE_STATE_BYTES;
            let decides_commands = states.iter().all(|it| it.as_deref().is_some_and(is_small));
            let (decided, _) = match call(decides_commands) {
                // A command may have exceeded a limit. It must fail in a call of its own, so that the answer names it.
                Err(ScriptError::Failed { step, .. }) if decides_commands && step != OWN_STEP => {
                    call(false)
                }
                decided => decided,
            }?;
            if !decided.not_cached || engine.take().is_none() {
                break decided;
            }
        };
        match decided.invalid {
            Some(invalid) => Err(malformed(invalid.into())),
            None => Ok(decided),
        }
    }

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
        participants: &'a [Participant],
        sent: &Sent,
    ) -> Result<&'a Participant, Failure> {
        let (kind, id, name) = (&sent.r#type, &sent.id, &sent.command.name);
        let is_it = |it: &&Participant| it.target.r#type == *kind && it.target.id == *id;
        let reason = match participants.iter().find(is_it) {
            Some(found) if found.kind.rules.has_command(name) => return Ok(found),
            Some(_) => format!("`{kind}` has no command `{name}`"),
            None => format!(
                "the transaction sends `{name}` to {kind}/{id}, which is not one of its `participants`"
            ),
        };
        Err(self.invalid_result("decide", &reason))
    }

    fn invalid_result(&self, function: &str, reason: &str) -> Failure {
        let name = self.description.name;
        let reason = format!("{reason} (in `{function}` of the transaction {name})");
        Failure::module_failed(self.code.refusal(&reason))
    }
}
