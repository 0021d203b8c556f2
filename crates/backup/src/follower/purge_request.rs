//! Copies a source shard's purge request to the standby. The request holds a source position, which must be translated
//! into a standby position, so it is written only when the standby is promoted.

use phalanx_actors::format::codec::{self, CodecError};
use phalanx_actors::format::record::{
    Draft, FLAG_CREATED, FLAG_GENERATED_KEY, Record, RecordHead, RecordView,
};
use phalanx_actors::hidden::PURGE_REQUEST_TYPE;
use phalanx_actors::names::{ShardId, StreamName};
use serde::{Deserialize, Serialize};

use super::error::CopyError;

/// A copy of the stored form of `RequestEvent`. It cannot be imported, because its crate, `phalanx-erasure`,
/// depends on this one.
#[derive(Debug, Serialize, Deserialize)]
enum Event {
    Started {
        through: u64,
        since_us: i64,
        has_foreign_schedules: bool,
    },
    Ended {},
}

/// A source shard's newest purge request. The standby stores it along with its copy progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PurgeRequest {
    /// The position of the newest erasure that is part of the purge.
    pub(super) through: u64,
    since_us: i64,
    has_foreign_schedules: bool,
    pub(super) is_running: bool,
}

impl PurgeRequest {
    pub(super) fn fold(&mut self, record: &Record) -> Result<(), CodecError> {
        for stored in RecordView::open(&record.bytes)?.events() {
            match codec::from_bytes::<Event>(stored?.bytes)? {
                Event::Started {
                    through,
                    since_us,
                    has_foreign_schedules,
                } => {
                    *self = Self {
                        through,
                        since_us,
                        has_foreign_schedules,
                        is_running: true,
                    };
                }
                Event::Ended {} => self.is_running = false,
            }
        }
        Ok(())
    }

    /// Encodes this purge request as the first record of the shard's purge request stream.
    pub(super) fn draft(
        &self,
        shard: ShardId,
        shards: u32,
        time_us: i64,
    ) -> Result<Draft, CopyError> {
        let mut events = vec![Event::Started {
            through: self.through,
            since_us: self.since_us,
            has_foreign_schedules: self.has_foreign_schedules,
        }];
        if !self.is_running {
            events.push(Event::Ended {});
        }
        let stream = StreamName::in_shard(PURGE_REQUEST_TYPE, "request", shard, shards)?;
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: 1,
            event_count: 1 + u32::from(!self.is_running),
            time_us,
            command: "Start",
            key: "~standby",
            fingerprint: [0; 16],
            flags: FLAG_CREATED | FLAG_GENERATED_KEY,
            traceparent: "",
        };
        Ok(Draft::new(&head, 1, &events)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_bytes_that_the_purger_reads() {
        let request = PurgeRequest {
            through: 7,
            since_us: 5,
            has_foreign_schedules: true,
            is_running: false,
        };
        let record = Record::from_stored(request.draft(1, 2, 0).unwrap().finish(1)).unwrap();
        let view = RecordView::open(&record.bytes).unwrap();
        let events: Vec<Vec<u8>> = view.events().map(|it| it.unwrap().bytes.to_vec()).collect();
        assert_eq!(events, [b"\x00\x07\x0a\x01".to_vec(), b"\x01".to_vec()]);

        let mut folded = PurgeRequest::default();
        folded.fold(&record).unwrap();
        assert_eq!(folded, request);
    }
}
