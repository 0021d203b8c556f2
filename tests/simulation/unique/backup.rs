//! Restores the profiles and their claims from a backup in which one shard lags, by the product's [`Cut`].
//!
//! The rest of a real restore uses RocksDB and the wall clock, so it is not deterministic. Records of backfill passes
//! are dropped: a real restore invalidates them by starting a new timeline, but a simulated node stays on timeline 0.

use std::fs;
use std::path::Path;

use harness::backup::{file_url, segments};
use phalanx::settings::Settings;
use phalanx_actors::format::record::Record;
use phalanx_actors::hidden::UNIQUE_TYPE;
use phalanx_backup::{Cut, Store, Target};
use phalanx_base::timeline::left_out_records;
use serde_json::json;

use super::stages::Logs;
use super::{SKIP_CUT, profile};
use crate::checks::records;
use crate::seeded_rng::SeededRng;

/// The new log of each shard.
pub(super) fn restore(rng: &SeededRng, logs: &Logs, earliest_ends: &[u64]) -> Vec<Vec<Record>> {
    let lagging = rng.between(0, logs.len() as u64 - 1);
    let mut shards = Vec::new();
    for ((&shard, log), &earliest) in logs.iter().zip(earliest_ends) {
        let last = records(log)
            .map(Record::last_position)
            .fold(earliest, u64::max);
        let offset = rng.between(0, (last - earliest) / 2);
        let end = if u64::from(shard) == lagging {
            earliest + offset
        } else {
            last - offset
        };
        let shipped = records(log).take_while(|it| it.first_position <= end);
        shards.push(Vec::from_iter(shipped.cloned()));
    }
    if std::env::var_os(SKIP_CUT).is_none() {
        // The simulation stands still meanwhile, so real files and threads cannot change its course.
        shards = std::thread::spawn(move || cut(&shards)).join().unwrap();
    }
    shards.into_iter().map(profiles_and_claims).collect()
}

fn cut(shards: &[Vec<Record>]) -> Vec<Vec<Record>> {
    let (directory, mut settings) = (harness::temp_dir(), Settings::default().backup);
    write_store(directory.path(), shards);
    settings.url = file_url(directory.path());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    runtime.block_on(async {
        let store = Store::open(&settings).unwrap();
        let mut cut = Box::pin(Cut::open(&store, &Target::Newest, None))
            .await
            .unwrap();
        let mut kept: Vec<Vec<Record>> = vec![Vec::new(); shards.len()];
        while let Some((shard, group)) = Box::pin(cut.next(&mut |_| {})).await.unwrap() {
            kept[shard as usize].extend(group);
        }
        kept
    })
}

/// Writes the objects without checksums, which the harness adds as it rewrites them.
fn write_store(store: &Path, shards: &[Vec<Record>]) {
    for (shard, shipped) in (0_u32..).zip(shards) {
        let folder = store.join(format!("timeline-0/shard-{shard}"));
        fs::create_dir_all(&folder).unwrap();
        let position = shipped.last().map_or(0, Record::last_position);
        let head = json!({"position": position, "first_copy_end": 0});
        fs::write(folder.join("head"), head.to_string()).unwrap();
        if let Some(first) = shipped.first() {
            let (timeline, checksum) = ([0_u8; 8], [0_u8; 8]);
            let mut segment = b"PHXSEG1\n".to_vec();
            segment.extend(timeline);
            segment.extend(shard.to_le_bytes());
            segment.extend(checksum);
            for record in shipped {
                segment.extend_from_slice(&record.bytes);
            }
            segment.extend(checksum);
            let name = format!("{:020}.segment", first.first_position);
            fs::write(folder.join(name), segment).unwrap();
        }
        segments::cut_up(&folder, usize::MAX);
    }
    let manifest = json!({"cluster": "simulated", "shards": shards.len(), "timeline": 0});
    fs::write(store.join("timeline-0/manifest"), manifest.to_string()).unwrap();
    segments::lower_format(store);
}

/// Keeps profiles and claims, and replaces all other records with gap records.
fn profiles_and_claims(kept: Vec<Record>) -> Vec<Record> {
    let mut log: Vec<Record> = Vec::new();
    for record in kept {
        if [profile::TYPE, UNIQUE_TYPE].contains(&record.stream.aggregate_type()) {
            let last = log.last().map_or(0, Record::last_position);
            log.extend(left_out_records(last, &record).unwrap());
            log.push(record);
        }
    }
    log
}
