//! Runs a module's named transaction. Its `participants` function lists the aggregates, and its `decide` function
//! turns their states into commands. Those commands then run as they do in a Rust transaction.

mod decision;

use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub(crate) use self::decision::ModuleTransaction;
pub(super) use self::decision::TransactionContext;
use super::batches::Batched;
use super::contracts::{Kind, Part};
use super::converter::Converter;
use super::manifest::TransactionManifest;
use super::module::{Code, InvalidModule, VariantSchemas, check_rejections, describe_variants};
use super::names::intern;
use super::request::{Invalid, Request, ScriptError, read_reply};
use super::revision::Revisions;
use super::rules::read_object;
use crate::api::layout::Layout;
use crate::api::names::StreamName;
use crate::api::request::Failure;
use crate::api::transaction::members::{self, InvalidTransaction};
use crate::api::transaction::{MAX_ITEMS, Participants, stream_name};
use crate::format::variant::Mismatch;
use crate::runtime::types::{
    Decide, DynType, Prepared, TransactionDescription, TypeRegistry, malformed,
};
use crate::text::as_utf8;

#[derive(Debug)]
pub(crate) struct TransactionCode {
    pub(super) code: Arc<Code>,
    pub(crate) description: TransactionDescription,
    body: VariantSchemas,
    rejections: VariantSchemas,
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
    kind: Arc<DynType>,
    /// Whether its type has the code that decides the transaction. Only then may that engine decide its commands.
    is_own: bool,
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

    /// The name of its module.
    pub(crate) fn module(&self) -> &str {
        self.code.name()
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
            json: serde_json::from_slice(&as_utf8(body))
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
        let transaction = ModuleTransaction {
            code: Arc::clone(self),
            contracts: Arc::clone(types.contracts()),
            participants,
            body,
            trims,
            batched: None,
        };
        let decide = Decide::Module(Box::new(transaction));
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
            let Some(kind) = types.get(name).and(types.dyn_type(name)).cloned() else {
                let reason = format!("there is no aggregate type `{name}`");
                return Err(self.invalid_result("participants", &reason).into());
            };
            let (manifest, part) = (&self.code.manifest, Part::new(Kind::Aggregate, name));
            if !manifest.is_given(types.contracts(), part) {
                let owner = types.contracts().owner(part).unwrap_or_default();
                let path = part.path_in(owner);
                let reason =
                    format!("nothing of `{name}` is imported; add a part of `{path}` to `imports`");
                return Err(self.invalid_result("participants", &reason).into());
            }
            let index = distinct.insert(stream_name(name, &target.id, None)?)?;
            let is_own = (kind.rules.module_code()).is_some_and(|it| it.name == self.code.name);
            participants.push(Participant {
                target,
                index,
                kind,
                is_own,
            });
        }
        Ok((distinct.finish(layout)?, participants))
    }

    fn invalid_result(&self, function: &str, reason: &str) -> Failure {
        let name = self.description.name;
        let reason = format!("{reason} (in `{function}` of the transaction {name})");
        Failure::module_failed(self.code.refusal(&reason))
    }
}
