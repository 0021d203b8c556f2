//! The definitions of subscriptions, kept by the leader of the registry shard.
//!
//! A change is committed in that shard first. The leader then sends it to every shard, and retries until each confirms
//! it. A new leader sends the definitions again, so a crash at any point loses nothing, and no shard has to poll.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use phalanx_actors::names::ShardId;
use phalanx_base::util::Backoff;
use tokio::sync::watch;

use super::calls::{Change, Request};
use super::context::{CALL_TIMEOUT, Context};
use super::error::{OutboxError, Refusal};
use super::model::{DEFINITION, Definition, REVISION, key};
use super::store::{Changes, Content, Store, StoreError, encode};

const MAX_SUBSCRIPTIONS: usize = 100;
/// How long the reply to a change waits for all shards to confirm it. Shards without a leader get the
/// change later.
const COPY_TIMEOUT: Duration = Duration::from_secs(3);
const COPY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

#[derive(Debug, Clone)]
struct Revision {
    number: u64,
    definitions: BTreeMap<String, Definition>,
}

#[derive(Debug)]
pub(super) struct Registry {
    current: watch::Sender<Revision>,
    /// For each shard, the revision of the subscription definitions that it has confirmed in this term.
    copied: watch::Sender<Vec<u64>>,
}

impl Registry {
    pub(super) fn load(content: &Content, shards: u32) -> Result<Self, StoreError> {
        let current = Revision {
            number: content.get(REVISION)?.unwrap_or(0),
            definitions: content.all(DEFINITION)?,
        };
        Ok(Self {
            current: watch::Sender::new(current),
            copied: watch::Sender::new(vec![0; shards as usize]),
        })
    }

    pub(super) fn definitions(&self, only: Option<&str>) -> BTreeMap<String, Definition> {
        let current = self.current.borrow();
        let all = current.definitions.iter();
        let wanted = all.filter(|(name, _)| only.is_none_or(|only| only == name.as_str()));
        wanted
            .map(|(name, it)| (name.clone(), it.clone()))
            .collect()
    }

    /// Commits a change, and returns whether it created the subscription. Must not be cancelled.
    pub(super) async fn change(
        &self,
        store: &mut Store,
        name: &str,
        change: Change,
    ) -> Result<bool, OutboxError> {
        let mut next = self.current.borrow().clone();
        let before = next.definitions.remove(name);
        let (after, is_created) = decide(before.clone(), change, next.definitions.len())?;
        if after == before {
            return Ok(is_created);
        }
        next.number += 1;
        let changes = Changes::from([
            (REVISION.to_owned(), encode(&next.number)),
            (key(DEFINITION, name), after.as_ref().and_then(encode)),
        ]);
        store.write(changes).await?;
        next.definitions
            .extend(after.map(|it| (name.to_owned(), it)));
        self.current.send_replace(next);
        Ok(is_created)
    }

    /// Waits, for a limited time, until every shard has the current revision.
    pub(super) async fn wait_copied(&self) {
        let revision = self.current.borrow().number;
        let mut copied = self.copied.subscribe();
        let everywhere = copied.wait_for(|shards| shards.iter().all(|has| *has >= revision));
        drop(tokio::time::timeout(COPY_TIMEOUT, everywhere).await);
    }

    /// Copies each revision to all shards, until cancelled.
    pub(super) async fn copy_to_shards(&self, context: &Context) {
        let mut copies = Vec::new();
        for shard in 0..context.model.shards() {
            copies.push(self.copy_to(context, shard));
        }
        join_all(copies).await;
    }

    async fn copy_to(&self, context: &Context, shard: ShardId) {
        let mut current = self.current.subscribe();
        let (mut confirmed, mut backoff) = (0, COPY_BACKOFF);
        loop {
            let (revision, assignments) = match current.wait_for(|it| it.number > confirmed).await {
                Ok(current) => {
                    let all = current.definitions.iter();
                    let assigned = all.map(|(name, it)| (name.clone(), it.assignment(shard)));
                    (current.number, assigned.collect())
                }
                Err(_) => return,
            };
            let request = |reply| Request::Assign {
                revision,
                assignments,
                reply,
            };
            if let Err(error) = context.call(shard, request, CALL_TIMEOUT).await {
                phalanx_base::debug!(shard, %error, "failed to copy subscriptions to a shard");
                tokio::time::sleep(backoff.next_jittered()).await;
                continue;
            }
            (confirmed, backoff) = (revision, COPY_BACKOFF);
            self.copied
                .send_modify(|shards| shards[shard as usize] = revision);
        }
    }
}

/// The definition after a change, and whether it was created. `others` counts the other subscriptions.
fn decide(
    before: Option<Definition>,
    change: Change,
    others: usize,
) -> Result<(Option<Definition>, bool), Refusal> {
    let Some(mut definition) = before else {
        return match change {
            Change::Create(_) if others >= MAX_SUBSCRIPTIONS => {
                Err(Refusal::TooMany(MAX_SUBSCRIPTIONS))
            }
            Change::Create(new) => Ok((Some(new), true)),
            Change::Delete => Ok((None, false)),
            _ => Err(Refusal::UnknownSubscription),
        };
    };
    let mut is_created = false;
    match change {
        Change::Create(new) => {
            if (&new.publication, &new.sink) != (&definition.publication, &definition.sink) {
                return Err(Refusal::Exists);
            }
            is_created = new.id == definition.id;
        }
        Change::Delete => return Ok((None, false)),
        Change::Pause(reason) => definition.paused = definition.paused.or(Some(reason)),
        Change::Resume => definition.paused = None,
        Change::Seek(starts) => {
            for (shard, start) in starts {
                if let Some(slot) = definition.starts.get_mut(shard as usize) {
                    *slot = start;
                }
            }
        }
    }
    Ok((Some(definition), is_created))
}
