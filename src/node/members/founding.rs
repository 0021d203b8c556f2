//! Keeps a node with an empty data directory from bootstrapping a new cluster when it should join or restore an
//! existing one.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use phalanx_actors::replay::ports::BoxFuture;
use phalanx_backup::{Leftovers, Store, Survey};
use phalanx_base::settings::Settings;
use phalanx_base::util::files::remove_if_present;
use phalanx_cluster::manager::FoundingGuard;
use phalanx_cluster::membership::cache::MembershipCache;
use phalanx_cluster::membership::refusal::FoundingRefusal;
use phalanx_journal::{Journal, OpenError};
use phalanx_net::NodeId;

/// Keeps this node from bootstrapping a new cluster if the backup already holds a cluster's events, or if
/// the data directory records an earlier reason not to bootstrap.
#[derive(Debug)]
struct Guard {
    me: NodeId,
    data_dir: PathBuf,
    store: Option<Store>,
    refusal: Mutex<FoundingRefusal>,
    /// The backup objects of an earlier cluster that was never used, as found by the last check of the
    /// backup store.
    leftovers: Mutex<Leftovers>,
}

/// Creates the check that can keep this node from bootstrapping a new cluster. Returns `None` if the node
/// has already been in a cluster, or if it has no peers, no backup and no record of having refused before.
pub(in crate::node) fn guard(
    settings: &Settings,
    journal: &Journal,
    members: &MembershipCache,
    store: Option<&Store>,
) -> Result<Option<Arc<dyn FoundingGuard>>, OpenError> {
    let data_dir = settings.node.data_dir.clone();
    let path = FoundingRefusal::path(&data_dir);
    if members.heard().is_some() || !journal.blank_check(settings.cluster.shards)() {
        // The node has been restored or has joined, so any saved refusal to bootstrap is obsolete.
        remove_if_present(&path).ok();
        return Ok(None);
    }
    let mut refusal = FoundingRefusal::read(&data_dir).map_err(|source| OpenError::Io {
        path,
        source: Arc::new(source),
    })?;
    // If the node refused to bootstrap because of a backup's contents, a different `backup.url` lifts that
    // refusal. A missing URL does not, because its environment variable may be unset by mistake.
    (refusal.backup).take_if(|refused| store.is_some_and(|store| store.url() != refused));
    if store.is_none()
        && refusal == FoundingRefusal::default()
        && super::is_alone(settings, members)
    {
        return Ok(None);
    }
    Ok(Some(Arc::new(Guard {
        me: settings.node.id,
        data_dir,
        store: store.cloned(),
        refusal: Mutex::new(refusal),
        leftovers: Mutex::default(),
    })))
}

impl Guard {
    fn update(&self, change: impl FnOnce(&mut FoundingRefusal)) {
        let mut refusal = self.refusal.lock();
        let before = refusal.clone();
        change(&mut refusal);
        if *refusal != before
            && let Err(error) = refusal.write(&self.data_dir)
        {
            tracing::warn!(%error, file = %self.file().display(), "failed to save the file that records why this node refuses to bootstrap a cluster");
        }
    }

    async fn survey(&self, store: &Store) -> Option<String> {
        match Box::pin(phalanx_backup::survey(store)).await {
            Ok(Survey::Unused(leftovers)) => {
                *self.leftovers.lock() = leftovers;
                None
            }
            Ok(Survey::History) => {
                self.update(|refusal| refusal.backup = Some(store.url().to_owned()));
                self.remembered_objection()
            }
            Err(error) => Some(format!(
                "node {} will not bootstrap a cluster until it has checked that the backup holds no data of an \
                 earlier cluster; retrying: {error}. Repair the backup store, or set another backup.url",
                self.me
            )),
        }
    }
}

impl FoundingGuard for Guard {
    fn file(&self) -> PathBuf {
        FoundingRefusal::path(&self.data_dir)
    }

    fn awaited_peers(&self) -> BTreeSet<NodeId> {
        self.refusal.lock().peers.clone()
    }

    fn set_awaited_peers(&self, peers: BTreeSet<NodeId>) {
        self.update(|refusal| refusal.peers = peers);
    }

    fn remembered_objection(&self) -> Option<String> {
        let url = self.refusal.lock().backup.clone()?;
        Some(format!(
            "node {} will not bootstrap a cluster: its data directory is empty, but the backup {url} was found to \
             hold an earlier cluster's data. To restore that cluster, stop one node, run phalanx restore with its \
             settings, start it, and add the others (phalanx cluster join). To start a new cluster, set another \
             backup.url; if you have deleted that backup or want none, delete {} and restart",
            self.me,
            self.file().display()
        ))
    }

    fn check_backup(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            match self.remembered_objection() {
                None => self.survey(self.store.as_ref()?).await,
                remembered => remembered,
            }
        })
    }

    fn clear_backup(&self) -> BoxFuture<'_, ()> {
        let leftovers = std::mem::take(&mut *self.leftovers.lock());
        Box::pin(async move {
            // A warning is enough. If the undeleted objects later block this cluster's backup, the backup
            // reports that.
            if let Some(store) = &self.store
                && let Err(error) = leftovers.delete(store).await
            {
                tracing::warn!(%error, "failed to delete the backup of an unused cluster");
            }
        })
    }

    fn forget(&self) {
        if let Err(error) = remove_if_present(&self.file()) {
            tracing::warn!(%error, file = %self.file().display(), "failed to delete the file that records why this node refused to bootstrap a cluster");
        }
    }
}
