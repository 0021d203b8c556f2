//! The registry of inboxes. It runs their mappings, and gives each command a non-expiring idempotency key.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::types::{TypeRegistry, VariantDescription, variants};
use crate::api::aggregate::Aggregate as _;
use crate::api::effects::claims::{self, Claim, ClaimCommand};
use crate::api::effects::{EffectError, delivery};
use crate::api::inbox::{
    Attributes, Commands, CommandsError, Decode, Headers, Inbox, JsonInbox, Record,
};
use crate::api::metadata::MetadataBuf;
use crate::api::names::{InvalidId, StreamName};
use crate::format::effects::JsonCommand;
use crate::format::idempotency::event_checksum;
use crate::format::variant::{self, Mismatch};
use crate::modules::InboxCode;
use crate::replay::fold::guarded;

/// Starts the idempotency key of each mapped command.
pub(crate) const KEY_PREFIX: &str = "inbox ";
/// The claim namespace for signed request bodies.
const SIGNATURES: &str = "_inbox_signature";
/// The namespace of the `Claim` aggregates that record which aggregate stores a transaction's idempotency key.
const HOMES: &str = "_inbox_home";

/// The attributes that may differ between two deliveries of one event.
const TRACE_ATTRIBUTES: [&str; 2] = ["traceparent", "tracestate"];

/// Why an inbox was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// Not a usable name.
    #[error("`{0}` is not a valid inbox name: use 1 to 64 characters from a-z, 0-9 and _")]
    Name(&'static str),
    /// Two inboxes have the same name.
    #[error("there are two inboxes called `{0}`")]
    Taken(&'static str),
    /// The inbox's event type is not an externally tagged enum.
    #[error("the events of the inbox `{0}` must be an externally tagged enum")]
    NotAnEnum(&'static str),
}

/// Why mapping an event failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MappingError {
    /// The data does not fit the event's type.
    #[error("{}", .0.detail)]
    Data(Mismatch),
    /// The mapping has called [`Commands::refuse`].
    #[error("{0}")]
    Refused(String),
    /// The mapping sent a command to an invalid aggregate id. Holds the target's aggregate type.
    #[error("the id of the target `{0}` is invalid: {InvalidId}")]
    Id(String),
    /// The mapping is at fault: it panicked, or made a command that does not read back from JSON.
    #[error("{0}")]
    Failed(String),
    /// A module's mapping failed. The text may quote personal data.
    #[error("{0}")]
    Module(String),
    /// No engine could run the module.
    #[error("{0}")]
    Unavailable(String),
}

impl From<EffectError> for MappingError {
    fn from(error: EffectError) -> Self {
        match error {
            EffectError::Id { target_type } => Self::Id(target_type.to_owned()),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// A command mapped from an incoming event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InboxCommand {
    /// The aggregate that decides it.
    pub target: StreamName,
    /// Its name and fields.
    pub command: JsonCommand,
    /// Its idempotency key.
    pub key: String,
    /// The codes of rejections that are not stored under `key`, so that a retry is decided again. `None` if a
    /// module's mapping does not say.
    pub retryable: Option<Vec<String>>,
    /// Tells a repeat of the event from other data under its id, whatever the mapping makes of them.
    pub event_checksum: u16,
    /// Stored with its events.
    pub metadata: MetadataBuf,
}

/// A transaction's idempotency key is stored at one participant, its [home](crate::format::effects::transactions), and
/// retries must look there. But an inbox runs its mapping again for each retry, so after a deployment a retry
/// may have different participants. The first attempt therefore records the home in a `Claim` aggregate.
impl InboxCommand {
    /// The name of the `Claim` aggregate that records where this transaction's idempotency key is stored.
    #[doc(hidden)]
    #[must_use]
    pub fn home_claim(&self) -> StreamName {
        StreamName::new(Claim::TYPE, &claims::id(HOMES, &self.key)).expect("a valid id")
    }

    /// Builds the `Claim` command that records `home` as the aggregate that stores the idempotency key. The claim's
    /// owner has the prefix `_inbox/`, because a claim owned by `home` itself would be released if it were erased.
    #[doc(hidden)]
    #[must_use]
    pub fn claim_for(home: &StreamName) -> ClaimCommand {
        let owner = format!("_inbox/{home}");
        ClaimCommand::Claim { owner }
    }

    /// Parses a `Claim`'s JSON state, and returns the aggregate that stores the idempotency key.
    #[doc(hidden)]
    #[must_use]
    pub fn home_in(state: &str) -> Option<StreamName> {
        let state: Value = serde_json::from_str(state).ok()?;
        let home = state["owner"].as_str()?.strip_prefix("_inbox/")?;
        let (aggregate_type, id) = home.split_once('/')?;
        StreamName::new(aggregate_type, id).ok()
    }
}

/// A registered inbox.
#[derive(Debug)]
#[non_exhaustive]
pub struct InboxDefinition {
    /// Its name.
    pub name: &'static str,
    /// What it is for.
    pub description: &'static str,
    /// Its events with their JSON Schemas.
    pub events: Vec<VariantDescription>,
    /// Whether the inbox accepts a provider's own JSON instead of CloudEvents.
    pub is_plain: bool,
    /// Whether the inbox decodes a source's records itself.
    pub has_decode: bool,
    pub(crate) mapping: Mapping,
}

/// Maps a request body to commands. Returns the event id that the inbox found in the request, if any.
type MapJson = fn(&[u8], &Headers, &mut Commands) -> Result<Option<String>, Mismatch>;

/// Decodes a record, and maps it to commands. Returns `None` if the inbox ignores the record.
type MapRecord = fn(&Record<'_>, &Headers, &mut Commands) -> Result<Option<RecordId>, Mismatch>;

/// What identifies a decoded record.
#[derive(Debug)]
pub(crate) enum RecordId {
    /// The `source` and `id` of a CloudEvent.
    Event(Attributes),
    /// The id that the inbox has found, if any.
    Plain(Option<String>),
}

#[derive(Debug)]
pub(crate) enum Mapping {
    /// An [`Inbox`].
    Typed {
        /// The event types that the inbox handles, including their aliases.
        event_types: &'static [&'static str],
        map: fn(&Attributes, &[u8], &mut Commands) -> Result<(), Mismatch>,
        map_record: MapRecord,
    },
    /// A [`JsonInbox`].
    Json(MapJson, MapRecord),
    Module(InboxCode),
}

impl InboxDefinition {
    pub(crate) fn of<I: Inbox>() -> Result<Self, InboxError> {
        let name = checked_name(I::NAME)?;
        let described = variant::variant_names::<I::Event>().zip(variants::<I::Event>());
        let (event_types, events) = described.ok_or(InboxError::NotAnEnum(name))?;
        Ok(Self {
            name,
            description: I::DESCRIPTION,
            events,
            is_plain: false,
            has_decode: I::DECODE.is_some(),
            mapping: Mapping::Typed {
                event_types,
                map: |attributes, data, commands| {
                    let event = variant::exact::parse_variant(&attributes.event_type, data)?;
                    I::map(event, attributes, commands);
                    Ok(())
                },
                map_record: |record, _, commands| {
                    Ok(decode(I::DECODE, record)?.map(|(event, attributes)| {
                        I::map(event, &attributes, commands);
                        RecordId::Event(attributes)
                    }))
                },
            },
        })
    }

    pub(crate) fn of_json<I: JsonInbox>() -> Result<Self, InboxError> {
        Ok(Self {
            name: checked_name(I::NAME)?,
            description: I::DESCRIPTION,
            events: Vec::new(),
            is_plain: true,
            has_decode: I::DECODE.is_some(),
            mapping: Mapping::Json(
                |body, headers, commands| {
                    let body = variant::exact::parse_object(body)?;
                    Ok(map_body::<I>(body, headers, commands))
                },
                |record, headers, commands| {
                    let body = decode(I::DECODE, record)?;
                    Ok(body.map(|it| RecordId::Plain(map_body::<I>(it, headers, commands))))
                },
            ),
        })
    }

    /// Whether the inbox implements [`Inbox`], and so declares the event types that it handles. Other inboxes receive
    /// every event, and ignore one by returning no commands.
    #[must_use]
    pub fn is_typed(&self) -> bool {
        matches!(self.mapping, Mapping::Typed { .. })
    }

    /// Whether a module declares the inbox.
    #[must_use]
    pub fn is_of_module(&self) -> bool {
        matches!(self.mapping, Mapping::Module(_))
    }

    /// Whether it maps CloudEvents of this type.
    #[must_use]
    pub fn takes(&self, event_type: &str) -> bool {
        match &self.mapping {
            Mapping::Typed { event_types, .. } => event_types.contains(&event_type),
            Mapping::Json(..) | Mapping::Module(_) => !self.is_plain,
        }
    }

    /// Maps an event of an [accepted](Self::takes) type to commands. `data` is JSON.
    ///
    /// # Errors
    /// See [`MappingError`].
    pub fn commands(
        &self,
        attributes: &Attributes,
        data: &[u8],
    ) -> Result<Vec<InboxCommand>, MappingError> {
        let mut commands = Commands::new();
        match &self.mapping {
            Mapping::Typed { map, .. } => run(|| map(attributes, data, &mut commands))?,
            Mapping::Module(code) => code.map_event(attributes, data, &mut commands)?,
            Mapping::Json(..) => commands.refuse("this inbox does not accept CloudEvents"),
        }
        let extensions = attributes.extensions.iter();
        let lasting = extensions.filter(|(name, _)| !TRACE_ATTRIBUTES.contains(&name.as_str()));
        let time = attributes.time.map(|it| it.to_string());
        let mut context = vec![
            Some(&attributes.event_type),
            attributes.subject.as_ref(),
            time.as_ref(),
        ];
        context.extend(lasting.flat_map(|(name, value)| [Some(name), Some(value)]));
        let context = context.into_iter().map(|it| it.map(String::as_bytes));
        self.keyed_event(attributes, event_checksum(context, data), commands)
    }

    /// Maps a request to a [plain](Self::is_plain) JSON inbox, and returns the event's id and its commands. The id is
    /// `default_id` if the inbox finds none.
    ///
    /// # Errors
    /// See [`MappingError`].
    #[doc(hidden)]
    pub fn plain_commands(
        &self,
        body: &[u8],
        headers: &Headers,
        default_id: Option<&str>,
    ) -> Result<(String, Vec<InboxCommand>), MappingError> {
        let mut commands = Commands::new();
        let id = match &self.mapping {
            Mapping::Json(map, _) => run(|| map(body, headers, &mut commands))?,
            Mapping::Module(code) => code.map_plain(body, headers, default_id, &mut commands)?,
            Mapping::Typed { .. } => return Err(refused("this inbox accepts only CloudEvents")),
        };
        // Other headers are left out, because providers change some of them with each delivery.
        let checksum = event_checksum([headers.get("phalanx-key").map(String::as_bytes)], body);
        self.keyed_plain(
            id.or_else(|| default_id.map(str::to_owned)),
            checksum,
            commands,
        )
    }

    /// Maps a source's record with the inbox's [own decoder](Self::has_decode). Returns the event's attributes, of
    /// which only `id` is set unless it is a CloudEvent, and its commands. Returns `None` if the decoder ignores it.
    ///
    /// # Errors
    /// See [`MappingError`].
    #[doc(hidden)]
    pub fn record_commands(
        &self,
        record: &Record<'_>,
        headers: &Headers,
        default_id: &str,
    ) -> Result<Option<(Attributes, Vec<InboxCommand>)>, MappingError> {
        let mut commands = Commands::new();
        let id = match &self.mapping {
            Mapping::Typed { map_record, .. } | Mapping::Json(_, map_record) => {
                run(|| map_record(record, headers, &mut commands))?
            }
            Mapping::Module(code) => code.map_record(record, headers, default_id, &mut commands)?,
        };
        let headers = record
            .headers
            .iter()
            .flat_map(|(name, value)| [Some(name.as_bytes()), *value]);
        let checksum = event_checksum(headers.chain([record.key, record.value]), &[]);
        match id {
            None => Ok(None),
            Some(RecordId::Event(attributes)) => {
                if attributes.source.trim().is_empty() || attributes.id.trim().is_empty() {
                    return Err(refused("a decoded CloudEvent needs a `source` and an `id`"));
                }
                let commands = self.keyed_event(&attributes, checksum, commands)?;
                Ok(Some((attributes, commands)))
            }
            Some(RecordId::Plain(id)) => {
                let id = id.unwrap_or_else(|| default_id.to_owned());
                let (id, commands) = self.keyed_plain(Some(id), checksum, commands)?;
                Ok(Some((Attributes::new("", &id, ""), commands)))
            }
        }
    }

    fn keyed_event(
        &self,
        attributes: &Attributes,
        checksum: u16,
        commands: Commands,
    ) -> Result<Vec<InboxCommand>, MappingError> {
        let event = digest(&unescaped(&attributes.source), &unescaped(&attributes.id));
        self.keyed(&event, checksum, commands)
    }

    fn keyed_plain(
        &self,
        id: Option<String>,
        checksum: u16,
        commands: Commands,
    ) -> Result<(String, Vec<InboxCommand>), MappingError> {
        let id = id.filter(|it| !it.trim().is_empty());
        let id = id.ok_or_else(|| refused("the inbox found no event id in the request"))?;
        // Hash the id with an empty source. A CloudEvent's source is never empty, so these idempotency keys
        // cannot collide with those of CloudEvents.
        let commands = self.keyed(&digest(b"", id.as_bytes()), checksum, commands)?;
        Ok((id, commands))
    }

    /// Checks that the target aggregate has this command. An inbox that implements [`Inbox`] may send only the
    /// commands that clients can send. Other inboxes may send any.
    ///
    /// # Errors
    /// [`MappingError::Failed`] or [`MappingError::Module`].
    pub fn check_target(
        &self,
        types: &TypeRegistry,
        sent: &InboxCommand,
    ) -> Result<(), MappingError> {
        let (kind, name) = (sent.target.aggregate_type(), &sent.command.name);
        let known = types.get(kind).zip(types.dyn_type(kind));
        let is_taken = known.is_some_and(|(public, erased)| match self.is_typed() {
            true => public.commands.iter().any(|it| it.name == *name),
            false => erased.rules.has_command(name),
        });
        // Accept any transaction name. Even if the transaction was removed from the code, a retry may still find its
        // stored outcome.
        if is_taken || sent.command.transaction().is_some() {
            return Ok(());
        }
        let reason = format!("this node does not accept the command `{name}` for `{kind}`");
        Err(match &self.mapping {
            Mapping::Module(code) => code.mistake(&reason),
            Mapping::Typed { .. } | Mapping::Json(..) => MappingError::Failed(reason),
        })
    }

    /// Checks that a module's mapping may send the command, and has given it its `retryable`, and no field that its
    /// receiver would drop.
    ///
    /// # Errors
    /// [`MappingError::Module`].
    pub fn check_body(
        &self,
        types: &TypeRegistry,
        sent: &InboxCommand,
    ) -> Result<(), MappingError> {
        match &self.mapping {
            Mapping::Module(code) => code.check_made(types, sent),
            Mapping::Typed { .. } | Mapping::Json(..) => Ok(()),
        }
    }

    /// Assigns idempotency keys. `event` is the digest of the event's source and id.
    fn keyed(
        &self,
        event: &str,
        event_checksum: u16,
        commands: Commands,
    ) -> Result<Vec<InboxCommand>, MappingError> {
        match commands.mistake {
            Some(CommandsError::Refused(reason)) => {
                return Err(MappingError::Refused(variant::brief(reason)));
            }
            Some(CommandsError::Command(error)) => return Err(error.into()),
            Some(CommandsError::Rejection(error)) => {
                let reason = format!("failed to get the code of a retryable rejection: {error}");
                return Err(MappingError::Failed(reason));
            }
            None => {}
        }
        // These idempotency keys are stored, so their form must never change. They contain spaces, so they cannot
        // collide with clients' keys. Commands are numbered per target, so adding a command for another aggregate to a
        // mapping leaves the existing keys unchanged.
        let mut counts: HashMap<StreamName, usize> = HashMap::new();
        let list = commands.list.into_iter();
        let keyed = list.map(|(target, command, retryable, metadata)| {
            let index = counts.entry(target.clone()).or_default();
            let suffix = command.transaction().map_or("", |_| " transaction");
            let key = format!("{KEY_PREFIX}{} {event} {index}{suffix}", self.name);
            *index += 1;
            InboxCommand {
                target,
                command,
                key,
                retryable,
                event_checksum,
                metadata,
            }
        });
        Ok(keyed.collect())
    }

    /// Builds a `Claim` command that ties a signed body to the CloudEvent attributes it arrived with, because the
    /// signature covers only the body. The claim is rejected if the same body arrived earlier with different
    /// attributes.
    ///
    /// # Errors
    /// [`MappingError::Failed`].
    pub fn signature_claim(
        &self,
        signed: &[u8],
        attributes: &Attributes,
    ) -> Result<(StreamName, JsonCommand), MappingError> {
        let attributes = serde_json::to_vec(attributes);
        let attributes = attributes.map_err(|error| MappingError::Failed(error.to_string()))?;
        let name = self.name.as_bytes();
        let id = claims::id(SIGNATURES, &digest(name, signed));
        let owner = format!("_inbox/{}", digest(name, &attributes));
        let claim = delivery::<Claim>(&id, &ClaimCommand::Claim { owner })?;
        Ok((claim.target, claim.command))
    }
}

fn checked_name(name: &'static str) -> Result<&'static str, InboxError> {
    let in_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    let is_valid = (1..=64).contains(&name.len()) && name.bytes().all(in_name);
    is_valid.then_some(name).ok_or(InboxError::Name(name))
}

fn refused(reason: &str) -> MappingError {
    MappingError::Refused(reason.to_owned())
}

fn decode<T>(decoder: Option<Decode<T>>, record: &Record<'_>) -> Result<Option<T>, Mismatch> {
    let decoded = decoder.map_or_else(|| Err("the inbox has no `DECODE`".into()), |it| it(record));
    decoded.map_err(|error| Mismatch {
        pointer: String::new(),
        detail: variant::brief(format!("it cannot be decoded: {error}")),
    })
}

/// Maps a body to `commands`, and returns the id that the inbox finds for it.
fn map_body<I: JsonInbox>(
    body: I::Body,
    headers: &Headers,
    commands: &mut Commands,
) -> Option<String> {
    let id = I::id(&body, headers);
    I::map(body, headers, commands);
    id
}

/// Runs a Rust mapping, turning a panic into an error.
fn run<T>(map: impl FnOnce() -> Result<T, Mismatch>) -> Result<T, MappingError> {
    let mapped = guarded(|| Ok(map())).map_err(MappingError::Failed)?;
    mapped.map_err(MappingError::Data)
}

/// The text with all percent escapes resolved, nested ones too. Several official SDKs do not escape their `ce-` headers,
/// so the same event can arrive once with `%20` and once with a space.
fn unescaped(text: &str) -> Vec<u8> {
    let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
    let mut bytes = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        bytes.push(byte);
        while let [.., b'%', high, low] = bytes[..]
            && let Some((high, low)) = digit(high).zip(digit(low))
        {
            bytes.truncate(bytes.len() - 3);
            bytes.push(high * 16 + low);
        }
    }
    bytes
}

/// Hashes two byte strings together. Uses a cryptographic hash, because senders choose the input and could
/// otherwise craft collisions.
fn digest(first: &[u8], second: &[u8]) -> String {
    let digest = Sha256::new()
        .chain_update((first.len() as u64).to_le_bytes())
        .chain_update(first)
        .chain_update(second)
        .finalize();
    let bytes = digest.iter().take(16);
    bytes.map(|byte| format!("{byte:02x}")).collect()
}

/// Every inbox of a node.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct InboxRegistry(BTreeMap<&'static str, Arc<InboxDefinition>>);

impl InboxRegistry {
    /// Adds an inbox.
    ///
    /// # Errors
    /// See [`InboxError`].
    pub fn register<I: Inbox>(&mut self) -> Result<(), InboxError> {
        self.add(InboxDefinition::of::<I>()?)
    }

    /// Adds an inbox for plain JSON.
    ///
    /// # Errors
    /// See [`InboxError`].
    pub fn register_json<I: JsonInbox>(&mut self) -> Result<(), InboxError> {
        self.add(InboxDefinition::of_json::<I>()?)
    }

    fn add(&mut self, definition: InboxDefinition) -> Result<(), InboxError> {
        let name = definition.name;
        match self.0.insert(name, Arc::new(definition)) {
            Some(_) => Err(InboxError::Taken(name)),
            None => Ok(()),
        }
    }

    pub(crate) fn extend(&mut self, deployed: &[Arc<InboxDefinition>]) {
        self.0
            .extend(deployed.iter().map(|it| (it.name, Arc::clone(it))));
    }

    /// The inbox of this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<InboxDefinition>> {
        self.0.get(name)
    }

    /// All inboxes, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<InboxDefinition>> {
        self.0.values()
    }
}
