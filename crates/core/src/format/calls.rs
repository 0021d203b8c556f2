//! The stored form of a call: a [`Delivery`] to a hidden aggregate that keeps its outcome.
//!
//! The delivery's command has the call's name, and the call's input as its body. In the `done` reply, [`Fill::Outcome`]
//! marks the field that receives the output. The hidden aggregate is in the caller's shard, so that purging an erased
//! caller also removes the outputs of its calls.

use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

use super::codec::{self, CodecError};
use super::effects::{
    self, Action, Delivery, Fill, JsonCommand, PendingEffect, Reply, StoredEffect,
};
use super::lasting::Cause;
use super::record::{FLAG_EFFECTS, Record};
use crate::api::layout::Layout;
use crate::api::names::{InvalidId, StreamName, hash_name};
use crate::hidden::CALL_TYPE;

/// The hidden stream for `source`'s calls of this name. They all go to this one stream, which keeps them in order.
///
/// Its id is `name.<the source's shard hash>-<the hash of the source's name>`. If the source is in a boundary, the
/// boundary's number replaces the shard hash before the call is stored.
///
/// # Errors
/// When the name cannot be part of an id.
pub fn target(name: &str, source: &StreamName) -> Result<StreamName, InvalidId> {
    let (place, hash) = (source.shard_hash(), hash_name(source.as_str().as_bytes()));
    StreamName::new(CALL_TYPE, &format!("{name}.{place:016x}-{hash:016x}"))
}

/// Renames a call's `target` so that `layout` puts it in `source`'s shard. The name keeps its length. Returns whether
/// the name changed. Does nothing if `target` is not a call stream.
fn place_target(target: &mut StreamName, source: &StreamName, layout: &Layout) -> bool {
    let placed = || {
        let (old, new) = (
            source_hash(target.as_str().as_bytes())?,
            layout.key_of(source),
        );
        let (name, hashes) = target.id().rsplit_once('.').filter(|_| old != new)?;
        let id = format!("{name}.{new:016x}{}", hashes.get(16..)?);
        StreamName::new(CALL_TYPE, &id).ok()
    };
    let Some(placed) = placed() else {
        return false;
    };
    *target = placed;
    true
}

/// Moves the targets of calls to `source`'s shard. Returns whether any changed.
pub fn place(effects: &mut [StoredEffect], source: &StreamName, layout: &Layout) -> bool {
    let mut is_changed = false;
    for effect in effects {
        if let Action::Deliver(delivery) = &mut effect.action {
            is_changed |= place_target(&mut delivery.target, source, layout);
        }
    }
    is_changed
}

/// Rewrites a record's call targets for `layout`; `None` if nothing changes. A call's idempotency keys do not depend on
/// its target.
///
/// # Errors
/// When the record is damaged.
pub fn relocated(record: &Record, layout: &Layout) -> Result<Option<Record>, CodecError> {
    if record.flags & FLAG_EFFECTS == 0 {
        return Ok(None);
    }
    let (mut stream, mut section) = (record.stream.clone(), effects::section(record)?);
    let mut is_changed = place(&mut section.effects, &stream, layout);
    let home = section
        .receipt
        .as_mut()
        .map_or(&mut stream, |it| &mut it.target);
    if let Some(cause) = &section.cause
        && let Some(caller) = source(home, cause)
    {
        is_changed |= place_target(home, &caller, layout);
    }
    if !is_changed {
        return Ok(None);
    }
    // The stream name and the effects section keep their lengths, so they are found in the bytes and overwritten in
    // place. The name precedes the events, and the section follows them, so neither search can match inside an event.
    let old_name = record.stream.as_str().as_bytes();
    let old_section = codec::to_bytes(&effects::section(record)?)?;
    let new_section = codec::to_bytes(&section)?;
    let mut bytes = record.bytes.to_vec();
    let name_at = bytes.windows(old_name.len()).position(|it| it == old_name);
    let section_at = bytes
        .windows(old_section.len())
        .rposition(|it| it == old_section.as_slice());
    let len = bytes.len();
    for (at, new) in [
        (name_at, stream.as_str().as_bytes()),
        (section_at, new_section.as_slice()),
    ] {
        let part = at.and_then(|at| bytes.get_mut(at..at + new.len()));
        part.ok_or(CodecError::Short { len })?.copy_from_slice(new);
    }
    codec::finish(&mut bytes);
    Record::from_stored(bytes.into()).map(Some)
}

/// The caller's shard hash, taken from the name (`type NUL id`) of a call's [`target`]; `None` for any other stream.
pub(crate) fn source_hash(name: &[u8]) -> Option<u64> {
    let id = name.strip_prefix(CALL_TYPE.as_bytes())?;
    let id = str::from_utf8(id.strip_prefix(b"\0")?).ok()?;
    let (digits, _) = id.rsplit_once('.')?.1.split_once('-')?;
    u64::from_str_radix(digits, 16).ok()
}

/// The aggregate that made a call, from its outcome's `cause`; `None` unless `target` is a call stream.
pub(super) fn source(target: &StreamName, cause: &Cause) -> Option<StreamName> {
    if target.aggregate_type() != CALL_TYPE {
        return None;
    }
    cause.source()
}

/// The idempotency key (a UUID) passed to a call's handler. External services store the key, so its derivation must
/// never change.
///
/// It omits position, time and correlation id, which differ when a restored cluster repeats the call. It includes the
/// input, because a restored cluster may reuse the sequence number for another call.
#[must_use]
pub fn provider_key(effect: &PendingEffect) -> String {
    let JsonCommand { name, body } = &effect.delivery.command;
    let text = match effect.resend {
        0 => format!("{}\0{name}\0{body}", effect.id),
        resend => format!("{}\0{name}\0{body}\0{resend}", effect.id),
    };
    let mut key = String::with_capacity(36);
    for (index, byte) in Sha256::digest(text).iter().take(16).enumerate() {
        if matches!(index, 4 | 6 | 8 | 10) {
            key.push('-');
        }
        // Set the UUID version and variant bits (RFC 9562), which external services may validate.
        let byte = match index {
            6 => (byte & 0x0f) | 0x40,
            8 => (byte & 0x3f) | 0x80,
            _ => *byte,
        };
        key.push_str(&format!("{byte:02x}"));
    }
    key
}

impl Delivery {
    /// The call's name; `None` for other deliveries.
    #[must_use]
    pub fn call_name(&self) -> Option<&str> {
        (self.target.aggregate_type() == CALL_TYPE).then_some(self.command.name.as_str())
    }

    /// Whether `reply` receives a call's output.
    #[must_use]
    pub fn fills_output(&self, reply: &Reply) -> bool {
        self.call_name().is_some() && matches!(reply.fill, Fill::Outcome(_))
    }

    /// The delivery's reply commands with sample values filled in, for checking that they parse. A field for a call's
    /// output gets `output`, or keeps its declared placeholder if `output` is `None`.
    #[must_use]
    pub fn sample_replies(&self, output: Option<&RawValue>) -> Vec<JsonCommand> {
        let sample = |reply: &Reply| match (self.fills_output(reply), output) {
            (true, Some(output)) => reply.filled_with(output),
            (true, None) => reply.command.clone(),
            (false, _) => reply.filled(""),
        };
        self.replies().map(sample).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charge() -> PendingEffect {
        let (name, body) = ("charge".to_owned(), r#"{"cents":5}"#.to_owned());
        let target = target(&name, &StreamName::new("cart", "c-1").unwrap()).unwrap();
        PendingEffect {
            id: "cart:c-1:2:0".parse().unwrap(),
            position: 7,
            time_us: 100,
            delivery: Delivery::new(target, JsonCommand { name, body }),
            correlation_id: "k".to_owned(),
            principal: String::new(),
            traceparent: String::new(),
            depth: 1,
            parked: None,
            resend: 0,
            metadata: Default::default(),
        }
    }

    #[test]
    fn a_call_is_in_its_sources_shard_at_every_count() {
        let sources =
            ["c-1", "acme!c-1", "acme!c-2"].map(|id| StreamName::new("cart", id).unwrap());
        let targets = sources
            .each_ref()
            .map(|it| target("send-mail", it).unwrap());
        for (source, target) in sources.iter().zip(&targets) {
            assert!((1..100).all(|shards| target.shard(shards) == source.shard(shards)));
        }
        assert_ne!(targets[1], targets[2]);
    }

    #[test]
    fn a_calls_key_survives_a_restore_and_differs_for_another_call() {
        let key_after = |change: fn(&mut PendingEffect)| {
            let mut effect = charge();
            change(&mut effect);
            provider_key(&effect)
        };
        let key = "a3ee5727-e46e-4f2d-ba11-dbc8c52cd01e";
        assert_eq!(provider_key(&charge()), key);
        assert_eq!(key_after(|it| (it.position, it.time_us) = (9, 200)), key);
        // A repeated request has another trace.
        assert_eq!(key_after(|it| it.correlation_id.push('2')), key);
        assert_ne!(key_after(|it| it.id.number = 1), key);
        assert_ne!(key_after(|it| it.id.sequence = 3), key);
        assert_ne!(key_after(|it| it.delivery.command.body.clear()), key);
    }
}
