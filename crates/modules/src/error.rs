//! Why modules cannot be loaded or deployed.

use phalanx_actors::modules::{Conflict, InvalidModule};
use phalanx_actors::replay::ports::JournalError;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_answers::modules::Reason;
use phalanx_answers::modules::plan::DeploymentPlan;
use phalanx_engine::EngineError;
use phalanx_projection::StartError;

/// Why stored modules cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("failed to read the modules: {0}")]
    Request(#[from] Failure),
    #[error("failed to read the modules: {0}")]
    Journal(#[from] JournalError),
    #[error("the stored module source or metadata {0} is missing or damaged")]
    Missing(String),
    #[error("the stored description of the modules cannot be read: {0}")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Invalid(#[from] InvalidModule),
    #[error(transparent)]
    Engine(#[from] EngineError),
    #[error("the modules conflict with this binary or each other: {}", listed(.0))]
    Conflicts(Vec<Conflict>),
    /// The conflicts that keep a node from starting.
    #[error(
        "the stored modules conflict with this binary: {}; start the previous build, and first deploy versions that fit \
         both builds",
        listed(.0)
    )]
    Build(Vec<Conflict>),
    #[error("failed to start the views of the modules: {0}")]
    Views(#[from] StartError),
}

/// Why a deployment has not succeeded.
#[derive(Debug, thiserror::Error)]
pub enum DeployError {
    #[error("{0}")]
    Unknown(String),
    #[error("{0}")]
    Invalid(String),
    /// The caller's permissions or the settings do not allow it.
    #[error("{0}")]
    Forbidden(String),
    /// Includes a deployment plan if the checks got as far as replaying a sample of aggregates.
    #[error("the module is incompatible with the cluster's data or code: {}", listed(.0))]
    Incompatible(Vec<Reason>, Option<Box<DeploymentPlan>>),
    /// Nothing was activated.
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error("{0}; the version may or may not be active everywhere, so repeat the request")]
    Unfinished(Failure),
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        use phalanx_actors::request::FailureKind::{Internal, NotReady};
        match error {
            LoadError::Request(failure) => failure,
            LoadError::Engine(_) | LoadError::Views(_) => Self::new(NotReady, error.to_string()),
            _ => Self::new(Internal, error.to_string()),
        }
    }
}

impl From<LoadError> for DeployError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Invalid(_) | LoadError::Engine(EngineError::Script(_)) => {
                Self::Invalid(error.to_string())
            }
            _ => Self::Failed(error.into()),
        }
    }
}

pub(super) fn not_ready(cause: impl ToString) -> Failure {
    Failure::new(FailureKind::NotReady, cause.to_string())
}

fn listed(items: &[impl ToString]) -> String {
    let items: Vec<_> = items.iter().map(ToString::to_string).collect();
    items.join("; ")
}
