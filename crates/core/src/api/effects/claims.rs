//! The built-in aggregate that keeps a value unique: one instance for each namespace and value.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::api::aggregate::{Aggregate, Context};
use crate::api::names::StreamName;
use crate::hidden::CLAIM_TYPE;

/// The id of a value's claim. Hashing makes any value a valid id, and keeps it out of logs.
#[doc(hidden)]
pub fn id(namespace: &str, value: &str) -> String {
    let digest = Sha256::new()
        .chain_update((namespace.len() as u64).to_le_bytes())
        .chain_update(namespace)
        .chain_update(value)
        .finalize();
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The type in the owner `_purged/TYPE`, which holds the values that purged aggregates of a type left unreleased.
#[doc(hidden)]
pub const PURGED_OWNER: &str = "_purged";

/// The claim of one value.
#[derive(Debug)]
pub struct Claim;

/// The owner of the value.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ClaimState {
    owner: Option<String>,
}

impl ClaimState {
    /// The aggregate that holds the value.
    #[must_use]
    pub fn owner(&self) -> Option<StreamName> {
        let (aggregate_type, id) = self.owner.as_ref()?.split_once('/')?;
        StreamName::new(aggregate_type, id).ok()
    }
}

/// The commands of a claim.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum ClaimCommand {
    /// Claims the value.
    Claim {
        /// The aggregate, as `type/id`.
        owner: String,
    },
    /// Releases the value.
    Release {
        /// The aggregate, as `type/id`.
        owner: String,
    },
    /// Passes the value from its holder to a [`PURGED_OWNER`]. The holder is not named, since the record's
    /// fingerprint would confirm it.
    #[doc(hidden)]
    Forget {},
}

/// What happened to a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ClaimEvent {
    /// The value was taken.
    Claimed {
        /// The aggregate, as `type/id`.
        owner: String,
    },
    /// The value is free again.
    Released {},
}

/// Why a value cannot be claimed.
#[derive(Debug, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum ClaimRejection {
    /// Another aggregate holds it.
    #[error("the value is taken")]
    ValueTaken {},
}

impl Aggregate for Claim {
    const TYPE: &'static str = CLAIM_TYPE;
    const DESCRIPTION: &'static str = "A value that only one aggregate may hold.";

    type State = ClaimState;
    type Command = ClaimCommand;
    type Event = ClaimEvent;
    type Rejection = ClaimRejection;

    fn decide(
        state: &ClaimState,
        command: ClaimCommand,
        _: &Context<'_>,
    ) -> Result<Vec<ClaimEvent>, ClaimRejection> {
        match (command, &state.owner) {
            (ClaimCommand::Claim { owner }, None) => Ok(vec![ClaimEvent::Claimed { owner }]),
            (ClaimCommand::Claim { owner }, Some(holder)) if owner != *holder => {
                Err(ClaimRejection::ValueTaken {})
            }
            (ClaimCommand::Release { owner }, Some(holder)) if owner == *holder => {
                Ok(vec![ClaimEvent::Released {}])
            }
            (ClaimCommand::Forget {}, Some(holder)) => {
                let aggregate_type = holder.split('/').next().unwrap_or_default();
                let owner = format!("{PURGED_OWNER}/{aggregate_type}");
                Ok(vec![ClaimEvent::Claimed { owner }])
            }
            _ => Ok(Vec::new()),
        }
    }

    fn evolve(state: &mut ClaimState, event: &ClaimEvent) {
        state.owner = match event {
            ClaimEvent::Claimed { owner } => Some(owner.clone()),
            ClaimEvent::Released {} => None,
        };
    }
}
