//! Tries whether the active modules load within this node's limits. An engine loads a module only for its first call,
//! which a standby may not make before it is promoted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::util::blocking;

use crate::Modules;

/// A failure may be the machine's, so the modules are tried again after this long.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub(crate) struct Trial {
    revision: u64,
    ended: Instant,
    failures: Vec<String>,
}

impl Modules {
    /// Runs the top-level code of each active module, unless this revision has been tried.
    pub async fn try_loading(self: &Arc<Self>) {
        let (this, installed) = (Arc::clone(self), self.installed());
        let revision = installed.index.revision;
        let is_current = |it: &Trial| {
            it.revision == revision
                && (it.failures.is_empty() || it.ended.elapsed() < RETRY_INTERVAL)
        };
        if self.trial.lock().as_ref().is_some_and(is_current) {
            return;
        }
        blocking::run(move || {
            let failure = |(name, manifest)| {
                let source = installed.source(name)?;
                let error = this.loader.evaluate_stored(name, source, manifest).err()?;
                Some(format!("the module `{name}` does not load: {error}"))
            };
            let failures = installed.manifests().filter_map(failure).collect();
            *this.trial.lock() = Some(Trial {
                revision,
                ended: Instant::now(),
                failures,
            });
        })
        .await;
    }

    /// What the last [`Self::try_loading`] has found.
    pub fn load_failures(&self) -> Vec<String> {
        let trial = self.trial.lock().clone();
        trial.map(|it| it.failures).unwrap_or_default()
    }
}
