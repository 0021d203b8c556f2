//! Test fixtures: a journal, a store, and commands committed without Raft.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use harness::postgres::Postgres;
use phalanx_actors::Aggregate;
use phalanx_actors::evolution::schema_of;
use phalanx_actors::format::record::{Draft, Record, RecordHead, RecordTrailer};
use phalanx_actors::names::{Position, ShardId, StreamName};
use phalanx_actors::projection::{
    EventMeta, Handled, HandlerError, Projection, Row, Rows, Subscriptions, Table,
};
use phalanx_actors::replay::ports::{BoxFuture, Streams, SystemClock};
use phalanx_actors::views::ProjectionRegistry;
use phalanx_answers::projections::Activity;
use phalanx_domain::views::AccountTotals;
use phalanx_domain::{Account, AccountEvent};
use phalanx_journal::{
    Applied, AppliedRecord, Identity, Journal, JournalOptions, LogEntry, LogPayload, MemoryDisk,
    Storage,
};
use tempfile::TempDir;

use super::super::store::Store;
use super::super::*;

pub(crate) const SHARDS: u32 = 3;

/// A journal and store on which read sides can be started repeatedly.
pub(crate) struct World {
    pub(super) directory: TempDir,
    pub(super) journal: Journal,
    /// Number of log entries and of events, by shard.
    ends: Vec<(u64, u64)>,
    sequences: HashMap<StreamName, u64>,
    /// The server and database name, if the store is PostgreSQL.
    pub(super) postgres: Option<(&'static Postgres, String)>,
}

/// Runs each test, which takes a [`World`], on both SQLite and PostgreSQL.
macro_rules! on_both_stores {
    ($($name:ident),* $(,)?) => {
        mod sqlite {
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $name() {
                    Box::pin(super::$name(super::World::new())).await;
                }
            )*
        }
        mod postgres {
            $(
                #[tokio::test(flavor = "multi_thread")]
                async fn $name() {
                    if let Some(world) = super::World::on_postgres(stringify!($name)) {
                        Box::pin(super::$name(world)).await;
                    }
                }
            )*
        }
    };
}
pub(super) use on_both_stores;

impl World {
    pub(crate) fn new() -> Self {
        Self::on_disk(MemoryDisk::inline(), 0)
    }

    /// With a journal that leaves `reserve_free_bytes` free.
    pub(super) fn on_disk(disk: MemoryDisk, reserve_free_bytes: u64) -> Self {
        let directory = TempDir::new().unwrap();
        let identity = Identity {
            cluster_name: "test".to_owned(),
            node_id: 1,
            shards: SHARDS,
        };
        let options = JournalOptions {
            reserve_free_bytes,
            log_cache_bytes_per_shard: 4 << 10,
            ..JournalOptions::new(directory.path().to_owned(), identity)
        };
        let clock = Arc::new(SystemClock::default());
        let storage = Storage::Memory(disk);
        Self {
            journal: Journal::open(&options, storage, clock).unwrap(),
            directory,
            ends: vec![(0, 0); SHARDS as usize],
            sequences: HashMap::new(),
            postgres: None,
        }
    }

    /// Uses a fresh PostgreSQL database. Without a server, reports a skip and returns `None`.
    pub(super) fn on_postgres(test: &str) -> Option<Self> {
        match Postgres::shared() {
            Ok(server) => Some(Self {
                postgres: Some((server, server.database())),
                ..Self::new()
            }),
            Err(why) => {
                harness::skipped(&format!("{test} on PostgreSQL"), &why);
                None
            }
        }
    }

    /// Runs a statement in the database; returns its output.
    pub(super) fn sql(&self, text: &str) -> String {
        let (server, database) = self.postgres.as_ref().unwrap();
        server.sql(database, text)
    }

    /// A separate connection to the store, without the writer lock.
    pub(super) async fn store(&self) -> Store {
        let options = self.options();
        match &options.address {
            StoreAddress::Sqlite => Store::open(&options.path, "journal", SHARDS).await.unwrap(),
            StoreAddress::Postgres(server) => {
                let (cluster, node) = (&options.cluster, "beside".to_owned());
                let standing = StoreStatusCell::new(StoreRole::Starting);
                let owner =
                    crate::Owner::new(cluster, SHARDS, phalanx_base::timeline::Timeline::default());
                let connector = Connector::new((**server).clone(), None);
                let server = Server::new(connector, owner, node, standing);
                let mut store = Store::on_server(server, SHARDS);
                store.ensure_connected().await.unwrap();
                store
            }
        }
    }

    /// Commits the events of one command; gives the position of the last.
    pub(super) fn commit<A: Aggregate>(&mut self, id: &str, events: &[A::Event]) -> Position {
        let stream = StreamName::new(A::TYPE, id).unwrap();
        let draft = self.draft::<A>(id, events, jiff::Timestamp::now().as_microsecond());
        self.append(stream.shard(SHARDS), vec![draft])
    }

    /// The next record of an aggregate.
    pub(super) fn draft<A: Aggregate>(
        &mut self,
        id: &str,
        events: &[A::Event],
        time_us: i64,
    ) -> Draft {
        let stream = StreamName::new(A::TYPE, id).unwrap();
        self.draft_with(&stream, events.len(), time_us, |head| {
            Draft::of::<A>(head, schema_of::<A>(), events, RecordTrailer::default()).unwrap()
        })
    }

    /// The next record of a stream, with `events` events written by `encode`.
    pub(super) fn draft_with(
        &mut self,
        stream: &StreamName,
        events: usize,
        time_us: i64,
        encode: impl FnOnce(&RecordHead<'_>) -> Draft,
    ) -> Draft {
        let shard = stream.shard(SHARDS);
        let (index, _) = self.ends[shard as usize];
        let sequence = self.sequences.entry(stream.clone()).or_insert(0);
        let head = RecordHead {
            stream: stream.as_str(),
            first_sequence: *sequence + 1,
            event_count: u32::try_from(events).unwrap(),
            time_us,
            command: "Test",
            key: &format!("{shard}-{index}"),
            fingerprint: [0; 16],
            flags: 0,
            traceparent: "",
        };
        *sequence += events as u64;
        encode(&head)
    }

    /// Commits records in one log entry; gives the position of the last event.
    pub(super) fn append(&mut self, shard: ShardId, drafts: Vec<Draft>) -> Position {
        let (index, position) = &mut self.ends[shard as usize];
        let mut records = Vec::new();
        for draft in drafts {
            let record = Record::from_stored(draft.finish(*position + 1)).unwrap();
            *position = record.last_position();
            records.push(record);
        }
        let state = Bytes::from(format!("entry {index}"));
        let entry = LogEntry {
            index: *index,
            meta: state.clone(),
            payload: LogPayload::Records(records.clone().into()),
        };
        self.journal
            .append(shard, vec![entry], Box::new(|done| done.unwrap()));
        let applied = (0..).zip(records).map(|(slot, record)| AppliedRecord {
            index: *index,
            slot,
            record,
        });
        let mark = Applied {
            index: *index,
            state,
        };
        self.journal.apply(shard, applied.collect(), mark);
        *index += 1;
        Position {
            shard,
            number: *position,
        }
    }

    pub(super) fn open(&mut self, id: &str, owner: &str, currency: &str) -> Position {
        let opened = AccountEvent::AccountOpened {
            owner: owner.to_owned(),
            currency: currency.to_owned(),
        };
        self.commit::<Account>(id, &[opened])
    }

    pub(super) fn deposit(&mut self, id: &str, amount_cents: i64) -> Position {
        let deposited = AccountEvent::MoneyDeposited {
            amount_cents,
            reference: None,
        };
        self.commit::<Account>(id, &[deposited])
    }

    pub(super) fn options(&self) -> ProjectionOptions {
        ProjectionOptions {
            address: match &self.postgres {
                Some((server, database)) => StoreAddress::parse(&server.url(database)).unwrap(),
                None => StoreAddress::Sqlite,
            },
            cluster: "test".to_owned(),
            node: "1".to_owned(),
            follow_interval: Duration::from_millis(5),
            path: self.directory.path().join("views.sqlite"),
            journal: "journal".to_owned(),
            shards: SHARDS,
            missing_shards: Arc::default(),
            batch_bytes: 4096,
            commit_interval: Duration::from_millis(2),
            unread_interval: Duration::from_millis(2),
            cache_rows: 10,
            read_connections: 2,
            check_at_start: true,
            check_interval: Duration::ZERO,
        }
    }

    pub(crate) fn deps(&self) -> ProjectionDeps {
        ProjectionDeps {
            feed: Arc::new(self.journal.clone()),
            journal: Arc::new(self.journal.clone()),
            streams: Arc::new(OwnStreams(self.journal.clone())),
            clock: Arc::new(SystemClock::default()),
        }
    }

    /// Starts a read side, and waits until it is the writer.
    pub(super) async fn start(&self, registry: &ProjectionRegistry) -> Projections {
        let projections = self.start_as(registry, "1").await;
        writes(&projections).await;
        projections
    }

    /// Starts a read side as `node`, without waiting until it is ready.
    pub(super) async fn start_as(&self, registry: &ProjectionRegistry, node: &str) -> Projections {
        let options = ProjectionOptions {
            node: node.to_owned(),
            ..self.options()
        };
        Projections::start(registry, options, self.deps())
            .await
            .unwrap()
    }

    /// The last position of every shard.
    pub(super) fn ends(&self) -> Vec<Position> {
        let ends = (0..).zip(&self.ends);
        ends.map(|(shard, (_, number)): (ShardId, _)| Position {
            shard,
            number: *number,
        })
        .collect()
    }

    /// A query for everything that is committed by now.
    pub(super) fn now(&self) -> Freshness {
        Freshness {
            after: self.ends(),
            wait: Duration::from_secs(60),
        }
    }
}

/// The `accounts` view, but unscoped: it has one projector on one node, and a purge rebuilds it.
#[derive(Debug)]
pub(super) struct Accounts;

impl Projection for Accounts {
    const NAME: &'static str = "accounts";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Accounts as shared rows.";

    fn tables() -> Vec<Table> {
        phalanx_domain::views::Accounts::tables()
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default()
            .on::<Account>(fold_account)
            .on_erased::<Account>(|meta, rows| rows.delete("accounts", meta.aggregate_id))
    }
}

fn fold_account(event: &AccountEvent, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let mut row = match event {
        AccountEvent::AccountOpened { owner, currency } => Row::default()
            .with("id", meta.aggregate_id)
            .with("owner", owner)
            .with("currency", currency)
            .with("balance_cents", 0_i64)
            .with("status", "open"),
        _ => {
            let row = rows.get("accounts", meta.aggregate_id)?;
            row.ok_or_else(|| HandlerError::refused("no row: the first event is missing"))?
        }
    };
    let balance = row.integer("balance_cents")?;
    match event {
        AccountEvent::MoneyDeposited { amount_cents, .. }
        | AccountEvent::PremiumReceived { amount_cents }
        | AccountEvent::InterestCredited { amount_cents, .. }
        | AccountEvent::BalanceCorrected { amount_cents, .. } => {
            row.set("balance_cents", balance.saturating_add(*amount_cents));
        }
        AccountEvent::MoneyWithdrawn { amount_cents } => {
            row.set("balance_cents", balance.saturating_sub(*amount_cents));
        }
        AccountEvent::AccountClosed {} => row.set("status", "closed"),
        AccountEvent::AccountOpened { .. } => {}
    }
    let sequence = i64::try_from(meta.sequence_number).unwrap();
    rows.put("accounts", row.with("sequence_number", sequence))
}

/// A registry with one view.
pub(crate) fn registry<P: Projection>() -> ProjectionRegistry {
    let mut registry = ProjectionRegistry::default();
    registry.register::<P>().unwrap();
    registry
}

pub(crate) fn accounts_and_totals() -> ProjectionRegistry {
    let mut registry = registry::<Accounts>();
    registry.register::<AccountTotals>().unwrap();
    registry
}

/// A query that does not wait.
pub(crate) fn at_once() -> Freshness {
    Freshness::default()
}

/// The rows of a page, in the order in which they came.
pub(crate) fn rows(page: &Page) -> Vec<serde_json::Value> {
    serde_json::from_slice(&page.rows).unwrap()
}

/// All rows of a view once it has caught up, page by page.
pub(crate) async fn all(views: &Views, view: &str, world: &World) -> Vec<serde_json::Value> {
    let mut found = Vec::new();
    let mut pairs = vec![("limit".into(), "7".into())];
    loop {
        let page = views.list(view, &pairs, &world.now()).await.unwrap();
        found.extend(rows(&page));
        match page.next_cursor {
            Some(cursor) => {
                pairs.truncate(1);
                pairs.push(("cursor".into(), cursor.into()));
            }
            None => return found,
        }
    }
}

/// Waits until a read side writes.
pub(crate) async fn writes(projections: &Projections) {
    let views = projections.views().clone();
    until("a read side that writes", async move || {
        let withheld = [Activity::Checking, Activity::Repairing];
        let mut statuses = views.statuses().into_iter();
        views.standing().state == StoreRole::Writing
            && !statuses.any(|status| withheld.contains(&status.state))
    })
    .await;
}

/// Polls until something holds.
pub(crate) async fn until(what: &str, mut check: impl AsyncFnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while !check().await {
        assert!(tokio::time::Instant::now() < deadline, "in vain: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// The streams of a node that has a replica of every shard.
#[derive(Debug)]
struct OwnStreams(Journal);

impl Streams for OwnStreams {
    fn read(
        &self,
        shard: ShardId,
        stream: &StreamName,
        from_sequence: u64,
        until: u64,
    ) -> BoxFuture<'_, Result<Vec<Record>, String>> {
        let stream = stream.clone();
        Box::pin(async move {
            phalanx_actors::replay::ports::Journal::wait_indexed(&self.0, shard, until)
                .await
                .map_err(|error| error.to_string())?;
            // Small pages, so that a retry needs several.
            phalanx_actors::replay::ports::Journal::read_stream(
                &self.0,
                shard,
                &stream,
                from_sequence,
                2,
            )
            .map_err(|error| error.to_string())
        })
    }
}
