//! Makes claims forget the aggregates that a purge is about to list. The crate's README has the design.
//!
//! Invariant: a claim's records are removed only after its state has stopped naming the aggregate. So neither its actor
//! nor a command that is taking the value can name the aggregate again.

mod mentions;

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use phalanx_actors::Aggregate as _;
use phalanx_actors::effects::claims::{Claim, ClaimCommand, ClaimEvent, ClaimState};
use phalanx_actors::format::codec::CodecError;
use phalanx_actors::format::erasure::Purge;
use phalanx_actors::format::erasure::claims::{ClaimPurge, mark};
use phalanx_actors::format::record::Record;
use phalanx_actors::format::unique;
use phalanx_actors::hidden::{self, PASSES_TYPE, UNIQUE_TYPE};
use phalanx_actors::names::{Position, StreamName};
use phalanx_actors::replay::fold;
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::{Answer, Failure, FailureKind, Precondition};
use phalanx_actors::runtime::leadership::Leadership;
use phalanx_base::timeline::record_at;
use phalanx_base::util::failpoints::crash_point;
use phalanx_cluster::effects::client::unreadable;
use phalanx_cluster::routing::calls::internal;
use phalanx_cluster::unique::forgetting::{current_duplicates, remove_holders};
use tokio::time::Instant;

pub(super) use self::mentions::Mentions;
use self::mentions::{Mention, holders, mentions};
use super::client::gather;
use super::protocol::Call;
use super::request::{self, RequestCommand};
use super::schedules::CALL_TIMEOUT;
use super::service::{COMMAND_TIMEOUT, Service};

const CONCURRENT_CLAIMS: usize = 64;
/// The most records or positions that one purge record names.
const MAX_ITEMS: usize = 4096;

/// Has every shard's claims forget `streams`. Returns the purge records that must be carried out for that.
pub(super) async fn everywhere(
    service: &Service,
    streams: &[StreamName],
) -> Result<Vec<Position>, Failure> {
    let mut targets = streams.to_vec();
    targets.retain(|it| !it.is_hidden());
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let call = |reply| Call::ForgetInClaims(targets, reply);
    let records = gather(&service.router, call, Instant::now() + CALL_TIMEOUT).await?;
    let position = |(shard, number): (_, Option<u64>)| {
        Some(Position {
            shard,
            number: number?,
        })
    };
    Ok((0..).zip(records).filter_map(position).collect())
}

/// Answers [`Call::ForgetInClaims`].
pub(super) async fn in_shard(
    service: &Service,
    leadership: &Leadership,
    targets: &[StreamName],
) -> Result<Option<u64>, Failure> {
    let (journal, shard) = (&service.journal, leadership.shard());
    let has_claims = journal.read_blocking(move |it| {
        for kind in hidden::TYPES {
            if kind.erasure.leaves_gaps() && it.has_rows_of(shard, kind.name)? {
                return Ok(true);
            }
        }
        Ok::<_, JournalError>(false)
    });
    if has_claims.await.map_err(unreadable)? {
        let mut kept = service.scans(shard)?.mentions.lock().await;
        let mentions = kept.get_or_insert_with(Mentions::new);
        service.has_scans.notify_one();
        mentions.catch_up(service, shard).await?;
        let forgetter = Forgetter {
            service,
            leadership,
            targets,
        };
        let purge = Box::pin(forgetter.prepare(mentions.of(targets))).await?;
        Box::pin(forgetter.store(purge)).await?;
        mentions.drop_nobodys();
    }
    // An earlier attempt may have stored what was needed.
    Ok(journal.last_purge(shard).map(|it| it.position))
}

/// Makes one shard's claims forget the `targets`.
struct Forgetter<'a> {
    service: &'a Service,
    leadership: &'a Leadership,
    targets: &'a [StreamName],
}

impl Forgetter<'_> {
    /// Finds what must go of the records at `positions` and of their claims, and takes the targets out of the claims'
    /// states.
    async fn prepare(&self, positions: BTreeSet<u64>) -> Result<ClaimPurge, Failure> {
        let (journal, shard) = (&self.service.journal, self.leadership.shard());
        let (mut purge, mut has_findings) = (ClaimPurge::default(), false);
        let mut histories: BTreeMap<StreamName, BTreeSet<&StreamName>> = BTreeMap::new();
        let (mut named, mut held) = (BTreeSet::new(), BTreeSet::new());
        for position in positions {
            let record = record_at(journal, shard, position).await;
            let record = record.map_err(unreadable)?;
            let record = record.ok_or_else(|| unreadable("a claim is not readable yet"))?;
            let mentions = mentions(&record).map_err(internal)?;
            let is_named = |target: &&StreamName| mentions.iter().any(|it| it.names(target));
            let targets: Vec<&StreamName> = self.targets.iter().filter(is_named).collect();
            if targets.is_empty() && !mentions.contains(&Mention::Nobody) {
                continue;
            }
            named.extend(&targets);
            has_findings |= record.stream.aggregate_type() == PASSES_TYPE;
            let kind = record.stream.aggregate_type();
            if kind == UNIQUE_TYPE || targets.is_empty() {
                histories.entry(record.stream).or_default().extend(targets);
                continue;
            }
            purge.records.push(mark(&record));
            held.extend((kind == Claim::TYPE).then(|| record.stream.clone()));
        }
        purge.holders.extend(named.into_iter().cloned());
        if has_findings {
            let current = current_duplicates(journal, shard).await?;
            if let Some(target) = current.iter().find(|it| self.targets.contains(it)) {
                let detail =
                    format!("a pass over unique values still lists {target} as a duplicate");
                return Err(Failure::new(FailureKind::Overloaded, detail));
            }
        }
        let mut passings = Vec::new();
        for claim in &held {
            passings.push(Box::pin(self.pass_on(claim)));
        }
        let passings = stream::iter(passings).buffered(CONCURRENT_CLAIMS);
        passings.try_collect::<()>().await?;
        let mut searches = Vec::new();
        for (claim, targets) in histories {
            searches.push(Box::pin(self.search(claim, Vec::from_iter(targets))));
        }
        let parts = stream::iter(searches).buffered(CONCURRENT_CLAIMS);
        for part in parts.try_collect::<Vec<ClaimPurge>>().await? {
            purge.records.extend(part.records);
            purge.losses.extend(part.losses);
        }
        // By time, so that a release never goes in an earlier purge record than the taking before it.
        purge.records.sort_unstable();
        purge.records.dedup();
        Ok(purge)
    }

    /// Returns what must go of a claim whose records tell that only together. The targets are first taken out of a
    /// unique value's state.
    async fn search(
        &self,
        claim: StreamName,
        mut targets: Vec<&StreamName>,
    ) -> Result<ClaimPurge, Failure> {
        let (router, leadership) = (&self.service.router, self.leadership);
        let mut generation = None;
        if claim.aggregate_type() == UNIQUE_TYPE {
            generation = Some(remove_holders(router, leadership, &claim, &mut targets).await?);
        }
        leadership.released_indexed().await?;
        let (journal, shard) = (&self.service.journal, leadership.shard());
        let history = journal.read_blocking(move |it| it.claim_history(shard, &claim));
        let history = history.await.map_err(unreadable)?;
        let purge = match generation {
            Some(last) => {
                let end = history.partition_point(|it| it.first_sequence <= last);
                of_unique_value(&history[..end], &targets)
            }
            None => of_final_releases(&history),
        };
        purge.map_err(internal)
    }

    /// Passes a claim that a target has left unreleased to an owner without an id.
    async fn pass_on(&self, claim: &StreamName) -> Result<(), Failure> {
        let router = &self.service.router;
        loop {
            let (answer, _) = Box::pin(router.read_fresh(claim, COMMAND_TIMEOUT)).await;
            let Answer::State(view) = answer? else {
                return Ok(());
            };
            let state: ClaimState = serde_json::from_str(view.state.get()).map_err(internal)?;
            if !state.owner().is_some_and(|it| self.targets.contains(&it)) {
                return Ok(());
            }
            let unchanged = Precondition::AtSequence(view.sequence_number);
            let passed = router.send(claim, &ClaimCommand::Forget {}, unchanged, COMMAND_TIMEOUT);
            if let Answer::Failed(failure) = passed.await? {
                return Err(failure);
            }
        }
    }

    /// Stores the purge records. The losses go first, because only the records that are removed lead to them.
    async fn store(&self, purge: ClaimPurge) -> Result<(), Failure> {
        let (mut losses, mut records) = (&purge.losses[..], &purge.records[..]);
        while !losses.is_empty() || !records.is_empty() {
            let (some_losses, rest) = losses.split_at(losses.len().min(MAX_ITEMS));
            let room = MAX_ITEMS - some_losses.len();
            let (some_records, others) = records.split_at(records.len().min(room));
            let part = Purge {
                streams: Vec::new(),
                claims: Some(ClaimPurge {
                    holders: purge.holders.clone(),
                    records: some_records.to_vec(),
                    losses: some_losses.to_vec(),
                }),
            };
            crash_point!("erasure::before_claims_record");
            self.leadership.purge(part, Vec::new()).await?;
            (losses, records) = (rest, others);
        }
        if !purge.is_empty() {
            // The leader then follows this purge until it is complete.
            let start = RequestCommand::Start {
                through: 0,
                has_foreign_schedules: false,
            };
            request::send(self.service, self.leadership.shard(), start).await?;
        }
        Ok(())
    }
}

/// The records of a unique value that list a target or nobody, and the pointers of the records that follow them. Also
/// those whose holders never had the value, such as the id of a rejected sign-up, which nobody can erase.
fn of_unique_value(history: &[Record], targets: &[&StreamName]) -> Result<ClaimPurge, CodecError> {
    let (mut purge, mut follows_target) = (ClaimPurge::default(), false);
    for (index, record) in history.iter().enumerate() {
        let holders = holders(record)?;
        let lists_target = targets
            .iter()
            .any(|it| holders.iter().any(|id| id == it.id()));
        let next = history.get(index + 1);
        let is_unused = next.map_or(Ok(false), |next| replaces_without_loss(next, &holders))?;
        if lists_target || holders.is_empty() || is_unused {
            purge.records.push(mark(record));
        } else if follows_target {
            purge.losses.extend(unique::dependencies(record)?);
        }
        follows_target = lists_target;
    }
    Ok(purge)
}

/// Whether the record lists none of the `former` holders, and points to no record of theirs.
fn replaces_without_loss(record: &Record, former: &[String]) -> Result<bool, CodecError> {
    let is_replaced = holders(record)?.iter().all(|id| !former.contains(id));
    Ok(is_replaced && unique::dependencies(record)?.is_empty())
}

/// The releases that have no sender, each with the taking before it.
fn of_final_releases(history: &[Record]) -> Result<ClaimPurge, CodecError> {
    let (mut purge, mut taking) = (ClaimPurge::default(), None);
    for record in history {
        if mentions(record)? == [Mention::Nobody] {
            purge
                .records
                .extend(taking.into_iter().chain([mark(record)]));
        }
        let is_taking = fold::last_event::<Claim>(record)? != ClaimEvent::Released {};
        taking = is_taking.then(|| mark(record));
    }
    Ok(purge)
}
