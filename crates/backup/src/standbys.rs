//! The objects through which a source and its standbys coordinate. All lie in the folder of the source's timeline.
//!
//! ```text
//! standbys/NAME/registration   the standby's timeline; written once
//! standbys/NAME/owner          which cluster of that name may follow; written once
//! standbys/NAME/report         its state, lag, findings and purge progress
//! shipped/shard-N              a time by which the shard had committed nothing beyond a position
//! shipped/pulse                the last time at which the source served
//! shipped/facts                the source's settings, for its standbys to compare
//! switches/N                   whether seal N was undone or led to a successor; written once
//! ```
//!
//! Invariant: `switches/N` is created only after all lower numbers were read as undone, so a timeline has at most one
//! successor.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use jiff::Timestamp;
use phalanx_actors::names::ShardId;
use phalanx_answers::standby::{StandbyState, SwitchFinding};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::objects::{self, TIMELINE_PREFIX};
use crate::store::Store;

/// A source that has seen its successor adds this to the number of its seal. An unseal lifts only the seals up to its
/// own number, so no release lifts that one.
pub(crate) const RETIRED: u64 = 1 << 40;

const REGISTRATION: &str = "registration";
const OWNER: &str = "owner";
const REPORT: &str = "report";
const FACTS: &str = "shipped/facts";
const PULSE: &str = "shipped/pulse";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) timeline: u64,
    pub(crate) time: Timestamp,
}

#[derive(Debug, Serialize, Deserialize)]
struct Owner {
    instance: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Identifies the standby that wrote the report. The name is not enough: a removed standby's last report may
    /// arrive after a new standby has taken its name.
    pub(crate) timeline: u64,
    pub(crate) state: StandbyState,
    pub(crate) cause: Option<String>,
    pub(crate) time: Timestamp,
    pub(crate) current_as_of_us: Option<i64>,
    /// Per source shard: the position up to which the standby has completed all purges.
    pub(crate) purged: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) findings: Vec<SwitchFinding>,
}

/// A registered standby.
#[derive(Debug, Clone)]
pub(crate) struct Standby {
    pub(crate) name: String,
    pub(crate) registration: Registration,
    pub(crate) report: Option<Report>,
}

impl Standby {
    pub(crate) fn purged(&self, shard: ShardId) -> u64 {
        let report = self.report.as_ref();
        let purged = report.and_then(|it| it.purged.get(shard as usize));
        purged.copied().unwrap_or(0)
    }
}

/// The settings of a node that matter after a promotion.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// Whether requests need a token.
    pub auth: bool,
    pub sinks: Vec<String>,
    pub endpoints: Vec<String>,
    pub sources: Vec<String>,
    /// A hash of each role and token.
    pub policy: BTreeMap<String, String>,
    /// By key, the settings that should be no less on a standby.
    pub limits: BTreeMap<String, u64>,
    /// By view, the number of parked events. Omits the views that have none.
    pub parked: BTreeMap<String, u64>,
}

/// A source shard's heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shipped {
    pub(crate) position: u64,
    pub(crate) time_us: i64,
}

/// A sign that the source serves. Unlike a shard's heartbeat, it is also written between uploads, and while they fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pulse {
    pub(crate) time_us: i64,
    /// When the next one is due.
    pub(crate) interval_s: u64,
    /// Whether the source has another history than this backup.
    pub(crate) has_diverged: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Successor {
    pub(crate) name: String,
    pub(crate) timeline: u64,
    pub(crate) instance: u64,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Decision {
    Successor(Successor),
    Unsealed,
}

/// The source cluster's current or next attempt to switch to a standby. Each attempt *seals* the source, which stops
/// it from serving clients. Attempts are numbered, and `number` is the first one that has not been cancelled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CurrentSeal {
    pub(crate) number: u64,
    pub(crate) successor: Option<Successor>,
}

/// Whether a standby has taken over from this timeline.
pub async fn has_successor(store: &Store, timeline: u64) -> Result<bool, BackupError> {
    let current = SourceFolder::new(store, timeline).current_seal().await?;
    Ok(current.successor.is_some())
}

#[derive(Debug, Clone)]
pub(crate) struct SourceFolder {
    pub(crate) store: Store,
    pub(crate) timeline: u64,
}

impl SourceFolder {
    pub(crate) fn new(store: &Store, timeline: u64) -> Self {
        let store = store.clone();
        Self { store, timeline }
    }

    /// Whether the store has this timeline's backup. If not, the absence of a successor there proves nothing.
    pub(crate) async fn has_manifest(&self) -> Result<bool, BackupError> {
        match Box::pin(self.store.exists(&Manifest::name(self.timeline))).await {
            Err(BackupError::Vanished { .. }) => Ok(false),
            found => found,
        }
    }

    /// Registers a standby unless `name` is already registered. Returns whichever registration is then stored.
    pub(crate) async fn register(
        &self,
        name: &str,
        registration: Registration,
    ) -> Result<Registration, BackupError> {
        let object = self.of_standby(name, REGISTRATION);
        self.read_or_create(&object, registration).await
    }

    /// Claims the standby name for the cluster `instance`, and returns whether it owns the name. The first claim wins.
    pub(crate) async fn claim(&self, name: &str, instance: u64) -> Result<bool, BackupError> {
        let object = self.of_standby(name, OWNER);
        let owner = self.read_or_create(&object, Owner { instance }).await?;
        Ok(owner.instance == instance)
    }

    pub(crate) async fn standby(&self, name: &str) -> Result<Option<Standby>, BackupError> {
        let object = self.of_standby(name, REGISTRATION);
        let Some(registration) = self.read::<Registration>(&object).await? else {
            return Ok(None);
        };
        let report = match self.read::<Report>(&self.of_standby(name, REPORT)).await {
            // Ignore a damaged report, since the next one replaces it.
            Err(BackupError::Damaged { .. }) => None,
            read => read?,
        };
        Ok(Some(Standby {
            name: name.to_owned(),
            registration,
            report: report.filter(|it| it.timeline == registration.timeline),
        }))
    }

    pub(crate) async fn standbys(&self) -> Result<Vec<Standby>, BackupError> {
        let (folder, mut standbys) = (self.name("standbys/"), Vec::new());
        for object in Box::pin(self.store.names(&folder, None)).await? {
            let rest = object.strip_prefix(&folder).unwrap_or_default();
            if let Some((name, REGISTRATION)) = rest.split_once('/') {
                standbys.extend(self.standby(name).await?);
            }
        }
        Ok(standbys)
    }

    pub(crate) async fn report(&self, name: &str, report: &Report) -> Result<(), BackupError> {
        let object = self.of_standby(name, REPORT);
        Box::pin(self.store.replace(&object, objects::seal(report))).await
    }

    /// Deletes a standby's objects from the store, and returns whether there were any. The registration is deleted
    /// first, because a running standby recreates its other objects while it is registered.
    pub(crate) async fn forget(&self, name: &str) -> Result<bool, BackupError> {
        let mut was_known = false;
        for part in [REGISTRATION, OWNER, REPORT] {
            let object = self.of_standby(name, part);
            if !Box::pin(self.store.exists(&object)).await? {
                continue;
            }
            was_known = true;
            if !Box::pin(self.store.delete(&object)).await? {
                return Err(BackupError::Store {
                    object: self.store.locate(&object),
                    source:
                        "the store forbids deletes; delete the standby's folder with other credentials"
                            .into(),
                });
            }
        }
        Ok(was_known)
    }

    pub(crate) async fn shipped(&self, shard: ShardId) -> Result<Option<Shipped>, BackupError> {
        self.read(&self.shipped_name(shard)).await
    }

    pub(crate) async fn note_shipped(
        &self,
        shard: ShardId,
        shipped: Shipped,
    ) -> Result<(), BackupError> {
        let object = self.shipped_name(shard);
        Box::pin(self.store.replace(&object, objects::seal(&shipped))).await
    }

    pub(crate) async fn pulse(&self) -> Result<Option<Pulse>, BackupError> {
        match self.read(&self.name(PULSE)).await {
            // Ignore a damaged pulse, since the next one replaces it.
            Err(error) if error.is_damage() => Ok(None),
            read => read,
        }
    }

    pub(crate) async fn note_pulse(&self, pulse: Pulse) -> Result<(), BackupError> {
        Box::pin(self.store.replace(&self.name(PULSE), objects::seal(&pulse))).await
    }

    pub(crate) async fn facts(&self) -> Result<Option<Facts>, BackupError> {
        self.read(&self.name(FACTS)).await
    }

    /// Writes the source's facts, unless the store has them already.
    pub(crate) async fn publish(&self, facts: &Facts) -> Result<(), BackupError> {
        if self.facts().await.ok().flatten().as_ref() == Some(facts) {
            return Ok(());
        }
        Box::pin(self.store.replace(&self.name(FACTS), objects::seal(facts))).await
    }

    /// The objects that [`Self::note_shipped`], [`Self::note_pulse`] and [`Self::publish`] have written.
    pub(crate) async fn shipped_names(&self) -> Result<Vec<String>, BackupError> {
        Box::pin(self.store.names(&self.name("shipped"), None)).await
    }

    pub(crate) async fn current_seal(&self) -> Result<CurrentSeal, BackupError> {
        self.decide(0, None).await
    }

    /// Records in the store that all seals up to number `seal` are undone, unless a standby has already taken over.
    pub(crate) async fn unseal(&self, seal: u64) -> Result<CurrentSeal, BackupError> {
        self.decide(seal, None).await
    }

    /// Records that `successor` takes over from the source under this seal number. Has no effect if that seal was
    /// undone, or a standby has already taken over.
    pub(crate) async fn succeed(
        &self,
        seal: u64,
        successor: &Successor,
    ) -> Result<CurrentSeal, BackupError> {
        self.decide(seal, Some(successor)).await
    }

    /// Records that `successor` takes over from the source, under the first seal number that has no outcome yet. Does
    /// nothing if a standby has already taken over.
    pub(crate) async fn take_over(
        &self,
        successor: &Successor,
    ) -> Result<CurrentSeal, BackupError> {
        let mut current = self.current_seal().await?;
        while current.successor.is_none() {
            current = self.succeed(current.number, successor).await?;
        }
        Ok(current)
    }

    /// Records the outcome of switch attempt number `seal`: `candidate` takes over, or the attempt is cancelled if
    /// `candidate` is `None`. An earlier attempt may have no stored outcome, because the object was lost or is in a
    /// previous backup folder. Such an attempt is recorded as cancelled.
    async fn decide(
        &self,
        seal: u64,
        candidate: Option<&Successor>,
    ) -> Result<CurrentSeal, BackupError> {
        let mut number = 1;
        let successor = loop {
            let object = self.name(&format!("switches/{number}"));
            let decision = if number > seal {
                self.read::<Decision>(&object).await?
            } else {
                let wanted = match candidate {
                    Some(candidate) if number == seal => Decision::Successor(candidate.clone()),
                    _ => Decision::Unsealed,
                };
                Some(self.read_or_create(&object, wanted).await?)
            };
            match decision {
                Some(Decision::Unsealed) => number += 1,
                Some(Decision::Successor(successor)) => break Some(successor),
                None => break None,
            }
        };
        Ok(CurrentSeal { number, successor })
    }

    /// Creates the object unless it exists, and returns its stored value. The value is always read back, because a
    /// retried create request can report a conflict with its own first attempt.
    async fn read_or_create<T: Serialize + DeserializeOwned>(
        &self,
        object: &str,
        value: T,
    ) -> Result<T, BackupError> {
        if let Some(stored) = self.read(object).await? {
            return Ok(stored);
        }
        let bytes = objects::seal(&value);
        Box::pin(self.store.create(object, bytes)).await?;
        let stored: Option<T> = self.read(object).await?;
        let object = self.store.locate(object);
        stored.ok_or(BackupError::Conflict { object })
    }

    async fn read<T: DeserializeOwned>(&self, object: &str) -> Result<Option<T>, BackupError> {
        Box::pin(objects::read(&self.store, object)).await
    }

    fn shipped_name(&self, shard: ShardId) -> String {
        self.name(&format!("shipped/shard-{shard}"))
    }

    fn of_standby(&self, name: &str, part: &str) -> String {
        self.name(&format!("standbys/{name}/{part}"))
    }

    fn name(&self, rest: &str) -> String {
        format!("{TIMELINE_PREFIX}{}/{rest}", self.timeline)
    }
}
