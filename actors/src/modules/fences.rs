//! During a deployment, refuses to store events that the new module version cannot read. Such a *fence* covers the
//! time between the deployment's last check of the log and the version's activation.

use std::fmt::Debug;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::time::Instant;

use super::state::Event;
use crate::api::request::{Failure, FailureKind};
use crate::replay::rules::{DynEvent, Rules};

/// A fence expires after this time, in case the deployment has crashed. This is longer than leaders need to
/// install a revision.
const LIFETIME: Duration = Duration::from_secs(20);

/// A predicate over module events.
pub trait EventFilter: Debug + Send + Sync {
    /// Whether the event matches. `data` is JSON.
    fn matches(&self, aggregate_type: &str, name: &str, version: u16, data: &str) -> bool;
}

#[derive(Debug)]
struct Fence {
    id: String,
    revision: u64,
    until: Instant,
    events: Box<dyn EventFilter>,
}

/// A node's active fences. Each blocks the events that a module version being deployed cannot read.
#[derive(Debug, Default)]
pub struct Fences(RwLock<Vec<Fence>>);

impl Fences {
    /// Forbids module revisions up to `revision` from storing events that match `events`. Replaces any fence with the
    /// same `id`.
    pub fn set(&self, id: String, revision: u64, events: Box<dyn EventFilter>) {
        let (mut all, now) = (self.0.write(), Instant::now());
        all.retain(|it| it.id != id && it.until > now);
        all.push(Fence {
            id,
            revision,
            until: now + LIFETIME,
            events,
        });
    }

    pub(crate) fn check(&self, rules: &dyn Rules, events: &[DynEvent]) -> Result<(), Failure> {
        let Some(revision) = rules.revision() else {
            return Ok(());
        };
        let all = self.0.read();
        for fence in all
            .iter()
            .filter(|it| revision <= it.revision && it.until > Instant::now())
        {
            for Event { name, data } in events.iter().map(DynEvent::get::<Event>) {
                if fence
                    .events
                    .matches(rules.name(), name, rules.event_version(name), data.get())
                {
                    let detail = format!(
                        "a module version that cannot read this `{name}` event is being activated; nothing was stored"
                    );
                    return Err(Failure::new(FailureKind::NotReady, detail));
                }
            }
        }
        Ok(())
    }
}
