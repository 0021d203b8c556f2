//! Checks that a purge changes no position of the event stream, and that earlier stream ids still resume it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use harness::cluster::SOON;
use harness::http::Client;
use harness::sse::Stream;
use harness::{views, wait};

use super::model::Person;

/// A shard, and a number in it.
type Position = (u64, u64);

fn parse_position(text: &str) -> Position {
    let (shard, number) = text.split_once(':').expect("shard:number");
    (
        shard.parse().expect("a shard"),
        number.parse().expect("a number"),
    )
}

struct Event {
    position: Position,
    /// `type/id/sequence`.
    id: String,
    /// Resumes the stream after this event.
    stream_id: String,
}

/// One reading of the event stream, up to what was then the end of each shard.
pub(super) struct Feed {
    shards: u64,
    ends: BTreeMap<u64, u64>,
    events: Vec<Event>,
}

impl Feed {
    /// Reads from the start, or after the stream id `resumed`.
    pub(super) fn read(address: SocketAddr, shards: u64, resumed: Option<&str>) -> Self {
        let ends = views::present_among(&mut Client::new(address), shards);
        let mut unread: BTreeSet<Position> = ends.iter().map(|it| parse_position(it)).collect();
        let ends = unread.iter().copied().collect();
        let mut events: Vec<Event> = Vec::new();
        let (began, mut refusal) = (Instant::now(), String::new());
        // A node that has just started may refuse or end a stream.
        let is_read = wait::poll(SOON, || {
            let last_id = events.last().map(|it| it.stream_id.as_str()).or(resumed);
            let target = last_id.map_or("/v1/events?after=start", |_| "/v1/events");
            let opened = Stream::try_open(address, target, last_id);
            let mut stream = opened.map_err(|error| refusal = error.to_string()).ok()?;
            while !unread.is_empty() && began.elapsed() < SOON {
                let message = stream.try_message()?;
                if message.data.is_empty() {
                    continue;
                }
                assert_ne!(message.kind, "error", "{}", message.data);
                let event = message.json();
                let position = parse_position(event["position"].as_str().expect("a position"));
                unread.remove(&position);
                events.push(Event {
                    position,
                    id: event["id"].as_str().expect("an id").to_owned(),
                    stream_id: stream.last_id.clone(),
                });
            }
            unread.is_empty().then_some(())
        });
        assert!(
            is_read.is_some(),
            "the stream after {resumed:?} does not reach {unread:?}: {refusal}"
        );
        Self {
            shards,
            ends,
            events,
        }
    }

    /// Reads again from the start, and from the stream id of the event at `percent` of this reading. Both must give the
    /// same events at the same positions as before, except for those of erased aggregates.
    pub(super) fn check(&self, address: SocketAddr, erased: &BTreeSet<Person>, percent: usize) {
        let at = self.events.len() * percent / 100;
        let resumed = Some(self.events[at].stream_id.as_str());
        for (resumed, before) in [(None, &self.events[..]), (resumed, &self.events[at + 1..])] {
            let again = Self::read(address, self.shards, resumed);
            let mut expected = self.sorted(before);
            expected.retain(|(_, id)| !erased.iter().any(|it| id.contains(&it.id())));
            let found = self.sorted(&again.events);
            assert_eq!(found, expected, "the stream after {resumed:?}");
        }
    }

    /// Leaves out the events that were stored after this reading began.
    fn sorted(&self, events: &[Event]) -> Vec<(Position, String)> {
        let earlier = events
            .iter()
            .filter(|it| it.position.1 <= self.ends[&it.position.0]);
        let mut sorted: Vec<_> = earlier.map(|it| (it.position, it.id.clone())).collect();
        sorted.sort();
        sorted
    }
}
