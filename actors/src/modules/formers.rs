//! Earlier revisions whose code built view rows that a node may still serve.
//!
//! If a deployment changed a view's version, the earlier code keeps updating the old version's rows. If the version
//! is unchanged, the rows are *cross-checked* until the deployment's background check ends: an event is applied only
//! if the earlier and the current code produce the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use tokio::sync::watch;

use super::revision::Revision;
use crate::views::DifferenceReporter;

type Load = Box<dyn FnOnce() -> Option<Arc<Revision>> + Send>;

#[derive(Debug)]
struct Former {
    /// The version of each view whose rows this earlier revision built.
    views: BTreeMap<String, u32>,
    /// The earlier revision, which is loaded lazily because it is rarely needed. `None` if its code is lost or
    /// incompatible with this binary.
    revision: LazyLock<Option<Arc<Revision>>, Load>,
}

/// The earlier revisions whose code built the rows of the current revision's views.
#[derive(Debug, Default)]
pub struct Formers {
    all: Vec<Former>,
    is_checked: AtomicBool,
    differing: watch::Sender<BTreeSet<String>>,
}

impl Formers {
    /// Adds the revision that built these view versions.
    pub fn add(
        &mut self,
        views: BTreeMap<String, u32>,
        load: impl FnOnce() -> Option<Arc<Revision>> + Send + 'static,
    ) {
        let revision = LazyLock::new(Box::new(load) as Load);
        self.all.push(Former { views, revision });
    }

    /// Stops comparing the results of the views' current code with those of their previous code.
    pub fn mark_checked(&self) {
        self.is_checked.store(true, Ordering::Relaxed);
    }

    /// The views whose previous and current code have disagreed on an event. They stop updating until they get a new
    /// version.
    #[must_use]
    pub fn differing(&self) -> watch::Receiver<BTreeSet<String>> {
        self.differing.subscribe()
    }

    pub(super) fn revision_that_built(&self, view: &str, version: u32) -> Option<&Arc<Revision>> {
        let mut all = self.all.iter();
        let former = all.find(|it| it.views.get(view) == Some(&version))?;
        former.revision.as_ref()
    }

    /// Returns the earlier revision that built the view's rows, so that its results can be compared with the current
    /// code's. Returns `None` once that comparison has ended.
    pub(super) fn cross_check(
        &self,
        view: &'static str,
        version: u32,
    ) -> Option<(&Revision, DifferenceReporter)> {
        if self.is_checked.load(Ordering::Relaxed) {
            return None;
        }
        let former = self.revision_that_built(view, version)?;
        let differing = self.differing.clone();
        Some((former, DifferenceReporter { view, differing }))
    }
}
