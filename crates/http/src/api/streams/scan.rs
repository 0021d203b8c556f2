//! Reads the logs of the shards backwards, for the searches of past events and of sagas.
//!
//! There is no index by time, and an import or a change of leader can put a log out of time order. So a search cannot
//! skip records by their time. Each request reads until its time budget is spent, and returns a cursor with the
//! position reached in every shard.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
use phalanx_actors::format::erasure;
use phalanx_actors::format::record::Record;
use phalanx_actors::names::{Position, ShardId};
use phalanx_actors::replay::ports::FeedCursor;
use phalanx_answers::aggregates::SearchProgress;
use phalanx_base::http_values::time;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::events::{no_feed, no_reachable_replica, unreadable};
use super::selection::Selection;
use crate::api::app::App;
use crate::api::export;
use crate::api::positions::require_resumable;
use crate::request::query;
use crate::response::problem::Problem;
use crate::routes::operation::{self, string};

const DEFAULT_LIMIT: u64 = 50;
const MAX_LIMIT: u64 = 1000;
/// The time budget of one page.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// The initial read window per shard, in positions. It doubles while nothing matches.
const MIN_WINDOW: u64 = 128;
const MAX_WINDOW: u64 = 8192;
/// The limit on buffered matches per shard.
const MAX_FOUND_BYTES: usize = 256 << 10;
/// How many positions to search on either side of `near`.
const NEAR_POSITIONS: u64 = 1000;
/// In a cursor, stands for a shard that the search leaves out.
const UNSELECTED: &str = "-";

/// A search's filter.
pub(crate) type Wanted<'a> = &'a (dyn Fn(ShardId, &Record) -> bool + Sync);

/// The parameters that all searches have.
pub(crate) fn parameters() -> [Value; 5] {
    let moment = || json!({"type": "string", "format": "date-time"});
    [
        operation::query("aggregate_type", "Only this aggregate type.", string()),
        operation::query("since", "Only from this time on.", moment()),
        operation::query("until", "Only before this time.", moment()),
        operation::limit(DEFAULT_LIMIT),
        operation::cursor(),
    ]
}

/// Trims a parameter. As in an HTML form, an empty value counts as absent.
pub(crate) fn non_blank(value: Option<&str>) -> Option<&str> {
    value.map(str::trim).filter(|it| !it.is_empty())
}

pub(crate) fn limit(value: Option<&str>) -> Result<usize, Problem> {
    let read = |text| query::number("limit", text, 1..=MAX_LIMIT);
    let limit = non_blank(value).map_or(Ok(DEFAULT_LIMIT), read)?;
    Ok(usize::try_from(limit).unwrap_or_default())
}

/// A search's aggregate type and time range. Hidden types and erased aggregates never match.
#[derive(Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) aggregate_type: Option<&'a str>,
    time_us: Range<i64>,
}

impl<'a> Scope<'a> {
    pub(crate) fn read(
        app: &App,
        aggregate_type: Option<&'a str>,
        since: Option<&str>,
        until: Option<&str>,
    ) -> Result<Self, Problem> {
        let aggregate_type = non_blank(aggregate_type);
        if aggregate_type.is_some_and(|kind| app.router.current_types().get(kind).is_none()) {
            let detail = "this node has no such aggregate type; /v1/types lists them";
            return Err(Problem::query("aggregate_type", detail).by_local_modules());
        }
        let since = moment_us("since", since)?.unwrap_or(i64::MIN);
        let until = moment_us("until", until)?.unwrap_or(i64::MAX);
        if since > until {
            return Err(Problem::query("until", "`until` is before `since`"));
        }
        Ok(Self {
            aggregate_type,
            time_us: since..until,
        })
    }

    pub(crate) fn contains(&self, record: &Record) -> bool {
        let kind = record.stream.aggregate_type();
        !record.stream.is_hidden()
            && !erasure::is_erased(record)
            && self.aggregate_type.is_none_or(|wanted| wanted == kind)
            && self.time_us.contains(&record.time_us)
    }
}

fn moment_us(name: &str, value: Option<&str>) -> Result<Option<i64>, Problem> {
    let Some(text) = non_blank(value) else {
        return Ok(None);
    };
    let moment = time::rfc3339(text).ok_or_else(|| {
        let detail = format!("`{name}` must be an RFC 3339 time, such as 2030-01-01T08:30:00Z");
        Problem::query(name, detail)
    })?;
    Ok(Some(moment.as_microsecond()))
}

/// The scan for one page, newest record first.
pub(crate) struct Scan<'a> {
    app: &'a App,
    wanted: Wanted<'a>,
    tails: Vec<Tail>,
    stop_at: Instant,
    deadline: Instant,
    /// Whether the scan has made any progress. Until it has, `stop_at` is ignored, so that every page advances the
    /// cursor.
    has_moved: bool,
}

/// The scan state of one shard.
struct Tail {
    shard: ShardId,
    /// The highest unread position; the scan runs backwards.
    unread: u64,
    /// Buffered matches after `unread`, oldest first.
    found: VecDeque<Record>,
    /// The position at which the scan of this shard stops.
    floor: u64,
    /// The time of the oldest record that was read.
    read_to_us: i64,
    window: u64,
    is_new: bool,
}

impl<'a> Scan<'a> {
    /// Starts at `cursor`, or else at the newest records.
    pub(crate) async fn open(
        app: &'a App,
        selection: &Selection,
        cursor: Option<&str>,
        wanted: Wanted<'a>,
    ) -> Result<Scan<'a>, Problem> {
        let feed = app.feed.as_deref().ok_or_else(no_feed)?;
        let within = app.limits.answer_within();
        let deadline = Instant::now() + within;
        let resumed = non_blank(cursor).map(|text| read_cursor(text, selection));
        let resumed = resumed.transpose()?;
        let missing = unreadable(feed, |shard| selection.contains(*shard)).await;
        if !missing.is_empty() {
            return Err(no_reachable_replica(&missing));
        }
        export::wait_for_missed_erasures(app, selection.shards(), deadline).await?;
        let mut tails = Vec::new();
        if let Some(positions) = resumed {
            for position in positions {
                Box::pin(require_resumable(app, position, deadline)).await?;
                tails.push(Tail::new(position.shard, position.number));
            }
        } else {
            feed.look_around_at(selection.shards()).await;
            for &shard in selection.shards() {
                let released = app.router.released_position(shard);
                let newest = feed.committed_position(shard).max(released);
                tails.push(Tail::new(shard, newest));
            }
        }
        Ok(Self {
            app,
            wanted,
            tails,
            stop_at: Instant::now() + SEARCH_TIME.min(within / 2),
            deadline,
            has_moved: false,
        })
    }

    /// Restricts the scan to the shard of `position`, and to [`NEAR_POSITIONS`] positions on either side of it.
    pub(crate) fn keep_near(&mut self, position: Position) {
        for tail in &mut self.tails {
            if tail.shard == position.shard {
                let last = position.number.saturating_add(NEAR_POSITIONS);
                tail.unread = tail.unread.min(last);
                tail.floor = position.number.saturating_sub(NEAR_POSITIONS + 1);
            } else {
                tail.unread = 0;
            }
        }
    }

    /// The next match; `None` when there is none, or the page's time is up.
    pub(crate) async fn next_match(&mut self) -> Result<Option<(ShardId, Record)>, Problem> {
        loop {
            let Some(tail) = newest(&mut self.tails) else {
                return Ok(None);
            };
            if !tail.is_new {
                if self.has_moved && Instant::now() >= self.stop_at {
                    return Ok(None);
                }
                self.has_moved = true;
            }
            if let Some(record) = tail.found.pop_back() {
                return Ok(Some((tail.shard, record)));
            }
            Box::pin(tail.read(self.app, self.wanted, self.deadline)).await?;
        }
    }

    pub(crate) fn finish(mut self) -> SearchProgress {
        let time_us = newest(&mut self.tails).map(|tail| tail.time_us());
        let mut positions = vec![UNSELECTED.to_owned(); self.app.router.shards() as usize];
        for tail in &self.tails {
            if let Some(position) = positions.get_mut(tail.shard as usize) {
                *position = tail.position().to_string();
            }
        }
        SearchProgress {
            next_cursor: time_us.is_some().then(|| positions.join(".")),
            searched_to: time_us.and_then(|us| Timestamp::from_microsecond(us).ok()),
        }
    }
}

/// The shard that may have the newest match.
fn newest(tails: &mut [Tail]) -> Option<&mut Tail> {
    let unfinished = tails.iter_mut().filter(|tail| tail.position() > tail.floor);
    unfinished.max_by_key(|tail| tail.time_us())
}

/// Parses a page cursor, and returns its position in each selected shard.
fn read_cursor(text: &str, selection: &Selection) -> Result<Vec<Position>, Problem> {
    let malformed = || {
        Problem::query(
            "cursor",
            "`cursor` must be the `next_cursor` of an earlier page",
        )
    };
    let numbers: Vec<&str> = text.split('.').collect();
    if numbers.len() != selection.shard_count() as usize {
        return Err(malformed());
    }
    let mut positions = Vec::new();
    for (shard, number) in (0..selection.shard_count()).zip(numbers) {
        if number != UNSELECTED {
            let number = number.parse().map_err(|_| malformed())?;
            positions.push(Position { shard, number });
        } else if selection.contains(shard) {
            let detail = format!(
                "`cursor` comes from a search that excluded shard {shard}; use the same `shards` for every page"
            );
            return Err(Problem::query("cursor", detail));
        }
    }
    positions.retain(|position| selection.contains(position.shard));
    Ok(positions)
}

impl Tail {
    fn new(shard: ShardId, unread: u64) -> Self {
        Self {
            shard,
            unread,
            found: VecDeque::new(),
            floor: 0,
            read_to_us: i64::MAX,
            window: MIN_WINDOW,
            is_new: true,
        }
    }

    /// The position where the next page resumes.
    fn position(&self) -> u64 {
        self.found.back().map_or(self.unread, Record::last_position)
    }

    fn time_us(&self) -> i64 {
        self.found.back().map_or(self.read_to_us, |it| it.time_us)
    }

    /// Reads the `window` positions that end at `unread`. A log can only be read forwards, so the scan steps backwards
    /// one window at a time.
    async fn read(
        &mut self,
        app: &App,
        wanted: Wanted<'_>,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let end = self.unread;
        self.unread = end.saturating_sub(self.window);
        let mut cursor = FeedCursor::after(self.shard, self.unread);
        let (mut bytes, mut oldest_us, mut dropped_to) = (0, None, None);
        while cursor.position() < end {
            for record in export::read(app, &mut cursor, deadline, false).await? {
                if record.first_position > end {
                    break;
                }
                // A record may start before the range being read. In particular, one record spans all positions that
                // a restore skipped.
                self.unread = self.unread.min(record.first_position.saturating_sub(1));
                if !record.stream.is_hidden() {
                    oldest_us = oldest_us.or(Some(record.time_us));
                }
                if wanted(self.shard, &record) {
                    bytes += record.bytes.len();
                    self.found.push_back(record);
                }
                while bytes > MAX_FOUND_BYTES
                    && self.found.len() > 1
                    && let Some(dropped) = self.found.pop_front()
                {
                    bytes -= dropped.bytes.len();
                    dropped_to = Some((dropped.last_position(), dropped.time_us));
                }
            }
            tokio::task::yield_now().await;
        }
        let read_to = (self.unread, oldest_us.unwrap_or(self.read_to_us));
        (self.unread, self.read_to_us) = dropped_to.unwrap_or(read_to);
        if self.found.is_empty() {
            self.window = MAX_WINDOW.min(self.window * 2);
        }
        self.is_new = false;
        Ok(())
    }
}
