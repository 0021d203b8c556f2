//! A subscription to the row changes of a view, and the id from which a client resumes it.
//!
//! Changes are never dropped silently. When they cannot be listed individually (the cursor is too old, the view was
//! rebuilt, or a dead letter was applied), the subscriber gets a reset, followed by the later changes. Invariant: a
//! subscriber stays up to date if it rereads all rows at each reset, and rereads each row that it is notified of.
//!
//! With a row filter, the subscriber is notified only of matching rows. A row that stops matching is reported as
//! removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use phalanx_actors::names::Position;
use phalanx_actors::projection::Key;
use phalanx_answers::projections::{StoreRole, StoreStatus};
use tokio::sync::watch;

use super::json::append_value;
use super::row_filter::{Predicate, RowFilter};
use super::selection::parse_key_filter;
use super::views::{Pairs, Views, view_table};
use crate::state::build::{Build, BuildId};
use crate::state::changes::{ChangeCursor, Changes, RowChanges};
use crate::state::entry::Entry;
use crate::state::error::ViewError;
use crate::state::reader_activity::SubscriberGuard;

/// A cursor from which a client resumes a view's changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeId {
    version: u32,
    build: BuildId,
    era: u64,
    seen: Vec<u64>,
}

/// Why a subscriber must reread the rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reset {
    /// The subscription is new.
    Begin,
    /// The changes since the subscriber's cursor are no longer retained.
    TooOld,
    /// The view was rebuilt.
    Rebuilt,
    /// The subscriber did not keep up, or rows were changed out of order.
    Lost,
}

impl Reset {
    /// The reason's name, as sent to clients.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Begin => "begin",
            Self::TooOld => "too-old",
            Self::Rebuilt => "rebuilt",
            Self::Lost => "lost",
        }
    }
}

/// A subscriber's next notification.
#[derive(Debug)]
pub enum ChangeNotification {
    /// The subscriber must reread all rows. Later notifications report the changes after `positions`.
    Reset {
        /// The cause.
        reason: Reset,
        /// The positions to pass as `after` when rereading, so that the rows include every change up to this reset.
        positions: String,
        /// The current cursor.
        id: String,
    },
    /// The changed rows, grouped by event. Each group comes with the id from which to resume after it. The list is
    /// empty if all changes were filtered out.
    Changed(Vec<(String, RowChanges)>),
    /// Nothing yet.
    Nothing,
    /// Changes are unknown: this node has lost access to a shard, or another node writes the rows.
    Incomplete,
}

/// A subscription to one view.
#[derive(Debug)]
pub struct ChangeSubscription {
    views: Views,
    entry: Arc<Entry>,
    swaps: watch::Receiver<Arc<Build>>,
    of: Followed,
    cursor: ChangeCursor,
    reset: Option<Reset>,
    /// The keys that are followed; empty for all.
    only: BTreeSet<Key>,
    filter: Option<Arc<RowFilter>>,
    _subscriber_guard: SubscriberGuard,
}

/// The recent row changes of the view build that a subscription follows. Holds no `Arc<Build>`, so that a subscriber
/// does not keep the build alive.
#[derive(Debug)]
struct Followed {
    version: u32,
    build: BuildId,
    changes: Arc<Changes>,
    news: watch::Receiver<u64>,
    /// The row filter for this build's columns.
    visible: Option<Predicate>,
}

impl Followed {
    fn new(build: &Build, filter: Option<&RowFilter>) -> Self {
        let visible = filter.map(|filter| match build.view() {
            Some(table) => filter.predicate(table),
            None => Predicate::default(),
        });
        if let Some(visible) = &visible {
            build.changes.track(&visible.tracked_columns());
        }
        Self {
            version: build.version,
            build: build.id,
            changes: Arc::clone(&build.changes),
            news: build.changes.news(),
            visible,
        }
    }

    fn read(&self, cursor: &mut ChangeCursor, limit: usize) -> Option<Vec<RowChanges>> {
        match &self.visible {
            Some(visible) => (self.changes).read_as(cursor, limit, |row| visible.visibility(row)),
            None => self.changes.read(cursor, limit),
        }
    }
}

impl ChangeId {
    /// Parses an id given to a subscriber; `None` if it is malformed.
    #[must_use]
    pub fn parse(text: &str, shards: u32) -> Option<Self> {
        let (version, rest) = text.split_once('.')?;
        let (build, rest) = rest.split_once('.')?;
        let (era, seen) = ChangeCursor::parse(rest, shards)?;
        Some(Self {
            version: version.parse().ok()?,
            build: build.parse().ok()?,
            era,
            seen,
        })
    }
}

#[doc(hidden)]
impl Views {
    /// Subscribes to a view's changes after `from`, in the rows that `filter` lets the reader see. The query parameters
    /// `pairs` may restrict it to certain row keys.
    pub fn follow_within(
        &self,
        view: &str,
        pairs: &Pairs<'_>,
        from: Option<ChangeId>,
        filter: Option<Arc<RowFilter>>,
    ) -> Result<ChangeSubscription, ViewError> {
        let entry = self.entry(view)?;
        self.require_writer()?;
        let swaps = entry.swaps();
        let (build, _) = self.followed(&entry)?;
        let only = parse_key_filter(view_table(&build)?, pairs)?;
        let only = only.into_iter().map(|key| self.as_stored(key)).collect();
        let of = Followed::new(&build, filter.as_deref());
        let resumed = from.as_ref().and_then(|id| {
            let same = (id.version, id.build) == (of.version, of.build);
            let cursor = of.changes.resume(id.era, id.seen.clone());
            cursor.filter(|_| same)
        });
        let reset = match (&from, &resumed) {
            (None, _) => Some(Reset::Begin),
            (Some(_), None) => Some(Reset::TooOld),
            (Some(_), Some(_)) => None,
        };
        Ok(ChangeSubscription {
            views: self.clone(),
            entry,
            swaps,
            cursor: resumed.unwrap_or_else(|| of.changes.now()),
            of,
            reset,
            only,
            filter,
            _subscriber_guard: self.0.reader_activity.register_subscriber(),
        })
    }
}

#[doc(hidden)]
impl Views {
    /// Fails unless this node writes the views, because only the writing node knows which rows change.
    pub(super) fn require_writer(&self) -> Result<(), ViewError> {
        let StoreStatus { state, writer, .. } = self.standing();
        if state == StoreRole::Writing {
            return Ok(());
        }
        let writer = writer.unwrap_or_else(|| "currently none".to_owned());
        Err(ViewError::Elsewhere { writer })
    }
}

impl ChangeSubscription {
    /// The current cursor, as an id.
    #[must_use]
    pub fn id(&self) -> String {
        self.id_of(&self.cursor)
    }

    fn id_of(&self, cursor: &ChangeCursor) -> String {
        let Followed { version, build, .. } = &self.of;
        format!("{version}.{build}.{}", cursor.render())
    }

    /// The next notification, with about `limit` rows.
    pub fn told(&mut self, limit: usize) -> ChangeNotification {
        if self.views.require_writer().is_err() || self.views.followed(&self.entry).is_err() {
            return ChangeNotification::Incomplete;
        }
        // Mark the watch channel as seen before reading, so that any change from here on wakes `wait`.
        self.of.news.mark_unchanged();
        let swapped = {
            let live = self.swaps.borrow_and_update();
            let filter = self.filter.as_deref();
            (!Arc::ptr_eq(&live.changes, &self.of.changes)).then(|| Followed::new(&live, filter))
        };
        if let Some(of) = swapped {
            // If the build id is the same, the view was not rebuilt. Instead, this node regained the writer lock, and
            // missed the changes made while it was not writing.
            let same = of.build == self.of.build;
            self.of = of;
            self.start_over(if same { Reset::Lost } else { Reset::Rebuilt });
        }
        if let Some(reason) = self.reset.take() {
            return ChangeNotification::Reset {
                reason,
                positions: self.cursor.positions(),
                id: self.id(),
            };
        }
        let mut shown = self.cursor.clone();
        let Some(told) = self.of.read(&mut self.cursor, limit) else {
            self.start_over(Reset::Lost);
            return self.told(limit);
        };
        if told.is_empty() {
            return ChangeNotification::Nothing;
        }
        let wanted = |(key, _): &(Key, bool)| self.only.is_empty() || self.only.contains(key);
        let told = told.into_iter().filter_map(|mut changed| {
            shown.see(changed.position);
            changed.rows.retain(wanted);
            (!changed.rows.is_empty()).then(|| (self.id_of(&shown), changed))
        });
        ChangeNotification::Changed(told.collect())
    }

    fn start_over(&mut self, reason: Reset) {
        self.cursor = self.of.changes.now();
        // A pending reset, such as `Begin`, takes precedence.
        self.reset = self.reset.or(Some(reason));
    }

    /// Waits, without polling, until there may be another notification.
    pub async fn wait(&mut self) {
        // Ignoring a closed channel loses no wake-up. `news` closes only when the view's build is dropped, and by then
        // `swaps` has reported its replacement. `swaps` stays open as long as the view's entry exists.
        tokio::select! {
            Ok(()) = self.of.news.changed() => {}
            Ok(()) = self.swaps.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl RowChanges {
    /// A JSON object: the position, and each row with its key and whether it is gone.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        let Position { shard, number } = self.position;
        let mut out = format!("{{\"position\":\"{shard}:{number}\",\"rows\":[").into_bytes();
        for (at, (key, removed)) in self.rows.iter().enumerate() {
            if at > 0 {
                out.push(b',');
            }
            out.extend_from_slice(b"{\"key\":");
            append_value(&mut out, key);
            out.extend_from_slice(format!(",\"removed\":{removed}}}").as_bytes());
        }
        out.extend_from_slice(b"]}");
        out
    }
}
