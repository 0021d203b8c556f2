//! Searches every shard's log, on its leader, for the stored events that match some queries.
//!
//! A search that has found nothing can be *sealed*, so that its result stays true. Each leader then temporarily refuses
//! to store matching events, and searches the events that were stored since the search ran.

use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use phalanx_actors::format::erasure;
use phalanx_actors::format::modules::{self, stored_events};
use phalanx_actors::format::record::Record;
use phalanx_actors::modules::{EventFilter, RuleError};
use phalanx_actors::names::ShardId;
use phalanx_actors::replay::ports::{Feed as _, FeedCursor, Journal as _};
use phalanx_actors::request::Failure;
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_actors::runtime::types::TypeRegistry;
use phalanx_base::util::blocking;
use phalanx_cluster::routing::Router;
use phalanx_cluster::routing::calls::{Asking, internal};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::not_ready;
use super::log::REQUEST_TIMEOUT;
use super::service::{Argument, INSTALL_TIMEOUT, Request};
use super::{Modules, schemas};

/// The time budget of one search request to a shard's leader.
const STEP_TIME: Duration = Duration::from_secs(1);
const PAGE_BYTES: usize = 256 << 10;
/// The maximum number of hits that one search request returns.
const MAX_HITS: usize = 8;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Query {
    /// The aggregate type.
    pub(super) kind: String,
    pub(super) wanted: Wanted,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Wanted {
    /// Any record, even of an erased aggregate.
    Any,
    /// An event stored under this name, with a version greater than `above`.
    Event { name: String, above: u16 },
    /// Matches an event that has this name after upcasting, and that fits the first schema but not the second.
    Misfit {
        name: String,
        schemas: [Value; 2],
        /// Whether to also match events with a field or a listed value that is in the first schema but not in the second.
        counts_loss: bool,
    },
}

impl Query {
    /// If the event matches, returns the text to append to the hit's `detail`.
    fn match_event(&self, event: &str, version: u16, data: &str) -> Option<String> {
        match &self.wanted {
            Wanted::Any => Some(String::new()),
            Wanted::Event { name, above } => (name == event && version > *above).then(String::new),
            Wanted::Misfit { name, .. } if name != event => None,
            Wanted::Misfit {
                schemas: [old, new],
                counts_loss,
                ..
            } => {
                let data = serde_json::from_str(data).ok()?;
                if *counts_loss && let Some(path) = schemas::lost_field(old, new, &data) {
                    return Some(format!(", with the field `{path}`"));
                }
                if *counts_loss && let Some((path, value)) = schemas::lost_value(old, new, &data) {
                    return Some(format!(", with the value {value} of `{path}`"));
                }
                let misfit = schemas::misfit(new, &data)?;
                schemas::misfit(old, &data)
                    .is_none()
                    .then(|| format!(", where {misfit}"))
            }
        }
    }

    /// If an event in `record` matches, returns the text to append to the hit's `detail`. May block.
    fn match_record(
        &self,
        types: &TypeRegistry,
        shard: ShardId,
        record: &Record,
    ) -> Result<Option<String>, Failure> {
        Ok(match &self.wanted {
            _ if record.stream.aggregate_type() != self.kind => None,
            Wanted::Any if erasure::is_erased(record) => Some(
                ", which is erased: declare an empty type `{}` so that erased ids cannot be reused"
                    .to_owned(),
            ),
            Wanted::Any => Some(String::new()),
            _ if erasure::is_erased(record) => None,
            Wanted::Event { .. } => {
                let mut events = stored_events(record).map_err(internal)?.into_iter();
                events.find_map(|(name, version, data)| self.match_event(name, version, data))
            }
            Wanted::Misfit { .. } => match types.read_events(shard, record) {
                Ok(events) => events.iter().find_map(|it| {
                    self.match_event(&it.event_type, it.schema_version, it.data.get())
                }),
                Err(RuleError::Unavailable(reason)) => return Err(not_ready(reason)),
                // Ignore events that the active version cannot read either.
                Err(_) => None,
            },
        })
    }
}

/// One search request to a shard's leader.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Step {
    queries: Vec<Query>,
    /// The active revision.
    base: u64,
    /// Events stored before this revision was activated are known not to match, so the search may skip them.
    since: u64,
    /// The position up to which the shard has been read.
    after: u64,
    /// If set, the leader starts refusing to store matching events before it searches. The value is the id under which
    /// it registers this fence.
    fence: Option<String>,
}

impl EventFilter for Step {
    fn matches(&self, aggregate_type: &str, name: &str, version: u16, data: &str) -> bool {
        (self.queries.iter())
            .any(|it| it.kind == aggregate_type && it.match_event(name, version, data).is_some())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Searched {
    position: u64,
    is_at_end: bool,
    hits: Vec<Hit>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Hit {
    /// The index of the query that matched.
    pub(super) query: usize,
    /// Names the aggregate and what matched.
    pub(super) detail: String,
    pub(super) record: Vec<u8>,
}

/// The state of a log search, kept on the node that runs the deployment.
#[derive(Debug)]
pub(super) struct Search {
    router: Router,
    step: Step,
    /// How far each shard has been searched.
    positions: Vec<u64>,
}

impl Search {
    pub(super) fn new(router: &Router, queries: Vec<Query>, base: u64, since: u64) -> Self {
        let shards = if queries.is_empty() {
            0
        } else {
            router.shards()
        };
        Self {
            router: router.clone(),
            step: Step {
                queries,
                base,
                since,
                after: 0,
                fence: None,
            },
            positions: vec![0; shards as usize],
        }
    }

    /// Searches until there is a match, or until every shard has been read to its end.
    pub(super) async fn run(&mut self) -> Result<Vec<Hit>, Failure> {
        loop {
            let answers = try_join_all(self.calls()).await?;
            self.positions = answers.iter().map(|it| it.position).collect();
            let is_at_end = answers.iter().all(|it| it.is_at_end);
            let hits: Vec<_> = answers.into_iter().flat_map(|it| it.hits).collect();
            if is_at_end || !hits.is_empty() {
                return Ok(hits);
            }
        }
    }

    /// Makes every leader temporarily refuse to store matching events, and then searches the rest of the log.
    pub(super) async fn seal(&mut self, id: &str) -> Result<Vec<Hit>, Failure> {
        self.step.fence = Some(id.to_owned());
        self.run().await
    }

    /// Lets the leaders store matching events again. A leader that misses this request resumes after a timeout.
    pub(super) async fn unseal(&mut self) {
        self.step.queries.clear();
        join_all(self.calls()).await;
    }

    fn calls(&self) -> Vec<Asking<Searched>> {
        let call = |(shard, &after): (ShardId, &u64)| {
            let step = Step {
                after,
                ..self.step.clone()
            };
            self.router.ask(
                shard,
                |reply| Request::Search(Argument(step, reply)),
                REQUEST_TIMEOUT,
            )
        };
        (0..).zip(&self.positions).map(call).collect()
    }
}

impl Modules {
    pub(super) async fn search_shard(
        &self,
        term: &Leadership,
        step: Step,
    ) -> Result<Searched, Failure> {
        self.wait_for_revision(step.base, INSTALL_TIMEOUT).await?;
        if let Some(id) = step.fence.clone() {
            self.model
                .revisions()
                .fences
                .set(id, step.base, Box::new(step.clone()));
            term.decided().await;
        }
        term.barrier().await?;
        let (shard, began, types) = (term.shard(), Instant::now(), self.model.current_types());
        let kinds: Vec<_> = step
            .queries
            .iter()
            .filter_map(|it| Some(types.get(&it.kind)?.name))
            .collect();
        let start = step
            .after
            .max(self.position_before(shard, step.since).await?);
        let (mut cursor, end) = (
            FeedCursor::after(shard, start),
            self.journal.committed_position(shard),
        );
        let mut hits = Vec::new();
        while cursor.position() < end && hits.is_empty() && began.elapsed() < STEP_TIME {
            let records = self
                .journal
                .fetch_types(&mut cursor, &kinds, PAGE_BYTES)
                .await
                .map_err(not_ready)?;
            let (queries, types) = (step.queries.clone(), types.clone());
            let search = move || find(&queries, &types, shard, &records, began + STEP_TIME);
            let (found, stopped_at) = blocking::run(search).await?;
            hits = found;
            if let Some(position) = stopped_at {
                cursor = FeedCursor::after(shard, position);
            }
        }
        Ok(Searched {
            position: cursor.position(),
            is_at_end: cursor.position() >= end,
            hits,
        })
    }

    /// Returns the position of the shard's last marker that names a module revision older than `revision`, or 0 if
    /// there is none. When a module is rolled back, the search for unreadable events starts at this position.
    async fn position_before(&self, shard: ShardId, revision: u64) -> Result<u64, Failure> {
        let stream = modules::marker_stream(shard, self.router.shards()).map_err(internal)?;
        let (mut position, mut next) = (0, 1);
        loop {
            let markers = self
                .journal
                .fetch_stream(shard, &stream, next, 256)
                .await
                .map_err(not_ready)?;
            let is_before =
                |it: &&Record| modules::content_of(it).is_some_and(|it| it.revision < revision);
            let Some(last) = markers.iter().rfind(is_before) else {
                return Ok(position);
            };
            (position, next) = (last.first_position, last.first_sequence + 1);
        }
    }
}

/// Returns the hits among `records`. Upcasters may be slow, so the search stops at `deadline`, though not before it has
/// checked one record. If it stops early, it also returns the position that it has reached.
fn find(
    queries: &[Query],
    types: &TypeRegistry,
    shard: ShardId,
    records: &[Record],
    deadline: Instant,
) -> Result<(Vec<Hit>, Option<u64>), Failure> {
    let mut hits = Vec::new();
    for (index, record) in records.iter().enumerate() {
        if index > 0 && Instant::now() > deadline {
            return Ok((hits, Some(record.first_position - 1)));
        }
        for (query, it) in queries.iter().enumerate() {
            if hits.len() < MAX_HITS
                && let Some(what) = it.match_record(types, shard, record)?
            {
                let detail = format!("stored in {}{what}", record.stream);
                hits.push(Hit {
                    query,
                    detail,
                    record: record.bytes.to_vec(),
                });
            }
        }
    }
    Ok((hits, None))
}
