//! The registry of inboxes. It runs their mappings, and gives each command its lasting key.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use sha2::{Digest as _, Sha256};

use super::types::{VariantDescription, variants};
use crate::api::effects::claims::{self, Claim, ClaimCommand};
use crate::api::effects::{EffectError, delivery};
use crate::api::inbox::{Attributes, Commands, Inbox, Mistake};
use crate::api::names::{InvalidId, StreamName};
use crate::format::effects::JsonCommand;
use crate::format::variant::{self, Mismatch};
use crate::replay::fold::guarded;

/// The namespace of the claims of signatures.
const SIGNATURES: &str = "_inbox_signature";

/// Why an inbox was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InboxError {
    /// Not a usable name.
    #[error("`{0}` is not an inbox name: use 1 to 64 of a-z, 0-9 and _")]
    Name(&'static str),
    /// Two inboxes of one name.
    #[error("there are two inboxes called `{0}`")]
    Taken(&'static str),
    /// Its events are not an enum.
    #[error("the events of the inbox `{0}` must be an externally tagged enum")]
    NotAnEnum(&'static str),
}

/// Why an event gives no commands.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MappingError {
    /// The data does not fit the event's type.
    #[error("{}", .0.detail)]
    Data(Mismatch),
    /// The mapping has called [`Commands::refuse`].
    #[error("{0}")]
    Refused(String),
    /// The event names an aggregate of this type by an invalid id.
    #[error("the id of the target `{0}` is invalid: {InvalidId}")]
    Id(&'static str),
    /// The mapping is at fault: it panicked, or made a command that does not read back from JSON.
    #[error("{0}")]
    Failed(String),
}

impl From<EffectError> for MappingError {
    fn from(error: EffectError) -> Self {
        match error {
            EffectError::Id { target_type } => Self::Id(target_type),
            other => Self::Failed(other.to_string()),
        }
    }
}

/// A command of an event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct InboxCommand {
    /// The aggregate that decides it.
    pub target: StreamName,
    /// Its name and fields.
    pub command: JsonCommand,
    /// Its idempotency key.
    pub key: String,
    /// The codes of the rejections that are not stored under the key.
    pub retryable: Vec<String>,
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
    /// Also the aliases.
    event_types: &'static [&'static str],
    map: fn(&Attributes, &[u8], &mut Commands) -> Result<(), Mismatch>,
}

impl InboxDefinition {
    pub(crate) fn of<I: Inbox>() -> Result<Self, InboxError> {
        let name = I::NAME;
        let in_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
        if !(1..=64).contains(&name.len()) || !name.bytes().all(in_name) {
            return Err(InboxError::Name(name));
        }
        let described = variant::variant_names::<I::Event>().zip(variants::<I::Event>());
        let (event_types, events) = described.ok_or(InboxError::NotAnEnum(name))?;
        Ok(Self {
            name,
            description: I::DESCRIPTION,
            events,
            event_types,
            map: |attributes, data, commands| {
                let event = variant::parse_variant(&attributes.event_type, data)?;
                I::map(event, attributes, commands);
                Ok(())
            },
        })
    }

    /// Whether it maps events of this type.
    #[must_use]
    pub fn takes(&self, event_type: &str) -> bool {
        self.event_types.contains(&event_type)
    }

    /// The commands of an event whose type it [takes](Self::takes). `data` is JSON.
    ///
    /// # Errors
    /// See [`MappingError`].
    pub fn commands(
        &self,
        attributes: &Attributes,
        data: &[u8],
    ) -> Result<Vec<InboxCommand>, MappingError> {
        let mut commands = Commands::new();
        guarded(|| Ok((self.map)(attributes, data, &mut commands)))
            .map_err(MappingError::Failed)?
            .map_err(MappingError::Data)?;
        match commands.mistake {
            Some(Mistake::Refused(reason)) => {
                return Err(MappingError::Refused(variant::brief(reason)));
            }
            Some(Mistake::Command(error)) => return Err(error.into()),
            Some(Mistake::Rejection(error)) => {
                let reason = format!("a retryable rejection has no code: {error}");
                return Err(MappingError::Failed(reason));
            }
            None => {}
        }
        // Keys are stored, so their form must never change. A client's key has no spaces, so no client can take
        // one of these. They count for each target, so that a mapping can gain commands for other aggregates.
        let event = digest(&unescaped(&attributes.source), &unescaped(&attributes.id));
        let mut counts: HashMap<StreamName, usize> = HashMap::new();
        let list = commands.list.into_iter();
        let keyed = list.map(|(target, command, retryable)| {
            let index = counts.entry(target.clone()).or_default();
            let key = format!("inbox {} {event} {index}", self.name);
            *index += 1;
            InboxCommand {
                target,
                command,
                key,
                retryable,
            }
        });
        Ok(keyed.collect())
    }

    /// A command that ties signed bytes to the attributes that came with them, unsigned. It is rejected if the
    /// same bytes came with other attributes before.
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

/// A cryptographic hash, because senders choose the input.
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
        let definition = Arc::new(InboxDefinition::of::<I>()?);
        match self.0.insert(I::NAME, definition) {
            Some(_) => Err(InboxError::Taken(I::NAME)),
            None => Ok(()),
        }
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<InboxDefinition>> {
        self.0.values()
    }
}
