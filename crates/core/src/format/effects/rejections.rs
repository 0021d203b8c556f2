//! The stored form of rejections that no aggregate learns of. Each is listed until an operator acknowledges it, or
//! sends its effect again.
//!
//! An entry has only the effect's id and the rejection's code, both of which outlast a purge anyway. The rest is read
//! from the source's record. So a purge neither waits for an entry nor removes it.

use serde::{Deserialize, Serialize};

use super::{Action, Delivery, Fill, JsonCommand, Reply, StoredEffect, Update};
use crate::format::erasure::{ERASE_COMMAND, ERASED_CODE};
use crate::format::record::Record;

/// The data format that has [`Update::Rejected`] and `Reply::none`.
pub const FORMAT: u32 = 7;

/// The rejection code for an effect that an operator abandons.
pub const GIVEN_UP_CODE: &str = "given-up";

/// An effect's latest rejection. Stored in bincode: never reorder its fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// The rejection's code.
    pub code: String,
    /// Microseconds since the Unix epoch.
    pub time_us: i64,
    /// The [resend](super::PendingEffect::resend) that was rejected.
    pub resend: u32,
}

impl Reply {
    /// Stands in `rejected` to say that a rejection is normal, and needs neither a reply nor an operator.
    pub fn none() -> Self {
        let (name, body) = (String::new(), String::new());
        Self {
            command: JsonCommand { name, body },
            fill: Fill::Nothing,
        }
    }

    /// A real reply has a JSON object as its body.
    pub(super) fn is_none(&self) -> bool {
        self.command.body.is_empty()
    }
}

impl Delivery {
    /// Whether an operator must see a rejection with this code.
    ///
    /// A timer's command was decided for the very aggregate that set it, and the doctor reports refused erasures.
    /// An erased target is normal only if the source is erased too, as it is for the effects of an erasure.
    #[doc(hidden)]
    #[must_use]
    pub fn lists_rejection(&self, code: &str, is_source_erased: bool) -> bool {
        self.rejected.is_none()
            && self.timer.is_none()
            && self.command.name != ERASE_COMMAND
            && code != GIVEN_UP_CODE
            && !(code == ERASED_CODE && is_source_erased)
    }
}

/// Removes each [`Reply::none`], which the last release would try to send. Nothing is listed while it is a member.
pub fn unmark(effects: &mut [StoredEffect]) {
    for effect in effects {
        if let Action::Deliver(delivery) = &mut effect.action {
            delivery.rejected.take_if(|it| it.is_none());
        }
    }
}

pub(in crate::format) fn needs_format(record: &Record) -> bool {
    let is_entry = |update: &Update| matches!(update, Update::Rejected(..));
    let is_marked = |effect: &StoredEffect| match &effect.action {
        Action::Deliver(delivery) => delivery.rejected.as_ref().is_some_and(Reply::is_none),
        Action::Cancel(_) => false,
    };
    super::section(record)
        .is_ok_and(|it| it.updates.iter().any(is_entry) || it.effects.iter().any(is_marked))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::names::StreamName;
    use crate::format::effects::{EffectId, Section, bookkeeping_events, update_head};
    use crate::format::record::{Draft, RecordTrailer};
    use crate::format::{codec, version};
    use crate::hidden::BOOKKEEPING_TYPE;

    fn required(section: &Section) -> u32 {
        let stream = StreamName::new(BOOKKEEPING_TYPE, "0.0").unwrap();
        let (head, events) = (update_head(&stream, 1, 0), bookkeeping_events().unwrap());
        let trailer = RecordTrailer::default();
        let draft = Draft::build(&head, &events, trailer, None, Some((section, None)));
        version::required(&Record::from_stored(draft.unwrap().finish(1)).unwrap())
    }

    #[test]
    fn an_entry_keeps_its_bytes_and_needs_the_format() {
        let id: EffectId = "a:b:4:5".parse().unwrap();
        let mut section = Section::default();
        section.updates.push(Update::Settle(id.clone()));
        assert_eq!(required(&section), version::BASE);
        let rejection = Rejection {
            code: "c".to_owned(),
            time_us: 1,
            resend: 3,
        };
        let entry = Update::Rejected(id, Some(rejection));
        let bytes = codec::to_bytes(&entry).unwrap();
        assert_eq!(bytes, b"\x04\x03a\0b\x04\x05\x01\x01c\x02\x03");
        section.updates.push(entry);
        assert_eq!(required(&section), FORMAT);
    }

    #[test]
    fn the_mark_of_a_normal_rejection_needs_the_format_until_it_is_removed() {
        let (name, body) = ("Do".to_owned(), "{}".to_owned());
        let target = StreamName::new("a", "b").unwrap();
        let action = Action::Deliver(Box::new(Delivery {
            rejected: Some(Reply::none()),
            ..Delivery::new(target, JsonCommand { name, body })
        }));
        let mut section = Section::default();
        section.effects.push(StoredEffect { event: 0, action });
        assert_eq!(required(&section), FORMAT);
        unmark(&mut section.effects);
        assert_eq!(required(&section), version::BASE);
    }
}
