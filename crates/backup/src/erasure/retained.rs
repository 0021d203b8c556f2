//! Tracks the old copies of blobs (versions, snapshots and soft-deleted blobs) that a purge leaves in an Azure
//! container.
//!
//! A soft-deleted copy cannot be read to check it for erased data, and copies need not expire in the order in which
//! they were made. So a purge scan ends by recording every old copy of the segments and packs in its range, and the
//! purge is complete only when Azure lists none of them. Copies made after the scan come from purged objects, and do
//! not delay the purge.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::error::BackupError;
use crate::objects::{self, ShardFolder, TIMELINE_PREFIX, parse_position};
use crate::store::RetainedCopy;

/// An old copy of a blob that Azure retains, which keeps the purge from advancing beyond `position`. While this copy
/// exists, a poll need not list the other copies.
#[derive(Debug, Serialize, Deserialize)]
struct Blocker {
    position: u64,
    copy: RetainedCopy,
}

fn notes_folder(folder: &ShardFolder) -> String {
    let (timeline, shard) = (folder.timeline, folder.shard);
    format!("{TIMELINE_PREFIX}{timeline}/retained/shard-{shard}")
}

fn blocker_name(folder: &ShardFolder) -> String {
    format!("{}/blocker", notes_folder(folder))
}

/// The name prefix of segments and packs, whose names start with a zero-padded position. It excludes the `head`
/// object, which has many old versions.
fn data_prefix(folder: &ShardFolder) -> String {
    format!("{}/0", folder.name())
}

/// Parses the log position at the start of an object's file name.
fn leading_position(name: &str) -> Option<u64> {
    parse_position(name.rsplit('/').next()?.get(..20)?)
}

fn fingerprint(copy: &RetainedCopy) -> u64 {
    xxh3_64(format!("{} {}", copy.object, copy.md5).as_bytes())
}

/// Records which old blob copies Azure retains after a purge has scanned the backup up to position `goal`. `scanned`
/// is where the previous scan ended.
pub(super) async fn record(
    folder: &ShardFolder,
    scanned: u64,
    goal: u64,
) -> Result<(), BackupError> {
    let mut fingerprints = Vec::new();
    let visit = |copy: RetainedCopy| {
        if leading_position(&copy.object).is_none_or(|first| first <= goal) {
            fingerprints.push(fingerprint(&copy));
        }
    };
    folder
        .store
        .retained_copies(&data_prefix(folder), visit)
        .await?;
    if fingerprints.is_empty() {
        return Ok(());
    }
    let note = objects::seal(&fingerprints);
    let name = format!(
        "{}/{scanned:020}-{:032x}",
        notes_folder(folder),
        xxh3_128(&note)
    );
    folder.store.replace(&name, note).await
}

/// Returns the position up to which the purge is complete even in the old blob copies that Azure retains. Returns
/// `None` if all recorded copies have expired. `from` is a known lower bound for the result.
pub(super) async fn clean_through(
    folder: &ShardFolder,
    from: u64,
) -> Result<Option<u64>, BackupError> {
    if is_still_blocked(folder, from).await? {
        return Ok(Some(from));
    }
    let (store, notes) = (&folder.store, notes_folder(folder));
    // List the objects that record retained copies before listing the copies themselves. In the opposite order, a newly
    // recorded copy could be missing from the listing, and would be taken as expired.
    let names = store
        .names(&notes, Some(&format!("{notes}/{from:020}")))
        .await?;
    let mut copies: HashMap<u64, RetainedCopy> = HashMap::new();
    let visit = |copy: RetainedCopy| {
        copies.insert(fingerprint(&copy), copy);
    };
    store.retained_copies(&data_prefix(folder), visit).await?;
    for name in names {
        let Some(position) = leading_position(&name) else {
            continue;
        };
        let recorded = objects::read::<Vec<u64>>(store, &name)
            .await?
            .unwrap_or_default();
        // The copy with the highest position is likely to expire last.
        let remaining = recorded.iter().rev().find_map(|it| copies.remove(it));
        if let Some(copy) = remaining {
            log_blocker(folder, &copy);
            let blocker = objects::seal(&Blocker { position, copy });
            store.replace(&blocker_name(folder), blocker).await?;
            return Ok(Some(position));
        }
        store.delete(&name).await?;
    }
    Ok(None)
}

async fn is_still_blocked(folder: &ShardFolder, position: u64) -> Result<bool, BackupError> {
    let blocker = match objects::read::<Blocker>(&folder.store, &blocker_name(folder)).await {
        Err(BackupError::Damaged { .. }) => None,
        read => read?,
    };
    let Some(Blocker { copy, .. }) = blocker.filter(|it| it.position == position) else {
        return Ok(false);
    };
    let mut exists = false;
    let visit = |listed: RetainedCopy| exists |= listed == copy;
    folder.store.retained_copies(&copy.object, visit).await?;
    Ok(exists)
}

fn log_blocker(folder: &ShardFolder, copy: &RetainedCopy) {
    let (shard, blob) = (folder.shard, folder.store.locate(&copy.object));
    phalanx_base::info!(
        shard,
        %blob,
        "the purge cannot finish until an old copy of this blob (a version, snapshot or soft-deleted blob) expires; \
         see docs/backup/azure.md"
    );
}

#[cfg(test)]
mod tests {
    use harness::store::{Cloud, Fault, TestStore};
    use phalanx_base::settings::BackupSettings;

    use super::*;
    use crate::store::Store;

    struct Fixture {
        server: TestStore,
        folder: ShardFolder,
        _directory: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let server = TestStore::serve_as(Cloud::Azure, &directory.path().join("store"));
            server.keep_versions();
            let mut settings = BackupSettings::default();
            settings.url = format!("{}/my%20bank", server.url());
            settings.endpoint = format!("http://{}", server.address());
            settings.credentials_file = server.credentials_file();
            let store = Store::open(&settings).unwrap();
            Self {
                server,
                folder: ShardFolder {
                    store,
                    timeline: 0,
                    shard: 0,
                },
                _directory: directory,
            }
        }

        async fn write(&self, first: u64, content: &str) {
            let name = self.folder.segment_name(first);
            Box::pin(self.folder.store.replace(&name, content.into()))
                .await
                .unwrap();
        }

        async fn clean_through(&self, from: u64) -> Option<u64> {
            Box::pin(clean_through(&self.folder, from)).await.unwrap()
        }
    }

    #[tokio::test]
    async fn a_purge_does_not_wait_for_the_copies_that_a_later_one_leaves() {
        let it = Fixture::new();
        it.write(1, "ada bob").await;
        it.write(1, "--- bob").await;
        Box::pin(record(&it.folder, 0, 10)).await.unwrap();
        it.write(1, "--- ---").await;
        Box::pin(record(&it.folder, 10, 20)).await.unwrap();
        assert_eq!(it.clean_through(0).await, Some(0));
        it.server.expire_copy(0);
        assert_eq!(it.clean_through(0).await, Some(10));

        let before = it.server.requests().len();
        assert_eq!(it.clean_through(10).await, Some(10));
        assert_eq!(it.server.requests().len(), before + 2);
        it.server.expire_copy(0);
        assert_eq!(it.clean_through(10).await, None);
    }

    #[tokio::test]
    async fn a_purge_waits_for_deleted_segments_in_any_order_and_for_a_refused_listing() {
        let it = Fixture::new();
        for first in [1, 2, 3, 4, 11] {
            it.write(first, "ada").await;
            let name = it.folder.segment_name(first);
            for _ in 0..2 {
                assert!(it.folder.store.delete(&name).await.unwrap());
            }
        }
        Box::pin(record(&it.folder, 0, 10)).await.unwrap();
        for index in [0, 2, 0, 0] {
            assert_eq!(it.clean_through(0).await, Some(0));
            it.server.expire_copy(index);
        }
        let refusal = Fault::Refuses(403, "AuthorizationFailure");
        it.server
            .before_each(move |method, _| (method == "VERSIONS").then_some(refusal));
        Box::pin(record(&it.folder, 0, 10)).await.unwrap_err();
        Box::pin(clean_through(&it.folder, 0)).await.unwrap_err();
        it.server.before_each(|_, _| None);
        // The remaining copy begins after the purge record.
        assert_eq!(it.clean_through(0).await, None);
    }
}
