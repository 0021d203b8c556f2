//! All RocksDB tuning, with its reasons.
//!
//! Invariants: the options bound memory use (the block cache and at most three write buffers per
//! table), and none weakens the durability of a synced write.
//!
//! - The log is stored in compressed table files, each holding one shard. Flushed files are merged into the
//!   level-1 files, which grow. These overlap nothing in deeper levels, so they move down without being read.
//! - With many shards those files would be tiny. Log values then go to blob files, as in releases up
//!   to 0.3.0, and only `reclaim` and `clean_up` move them again.
//! - Compaction is leveled. File and level sizes are derived from `reserve_free_bytes`, so that running
//!   compactions fit into that reserve whatever the size of the database.
//! - The index's whole-key filters answer lookups for a new idempotency key from memory. Its stream-prefix
//!   filters do the same for a new aggregate.
//! - `TolerateCorruptedTailRecords`: a write-ahead log with a truncated last write opens, a corrupt one does
//!   not. Its files are not recycled, because old data in a recycled file hides where the log ends.

use std::sync::Arc;

use phalanx_actors::replay::ports::Clock;
use phalanx_base::util::cgroup;
use phalanx_base::util::files::free_bytes;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, CompactionPri,
    DBCompressionType, DBRecoveryMode, LogLevel, Options, SliceTransform,
};

use super::expiry_filter::ExpiryFilterFactory;
use super::{DATABASE, damaged_tables};
use crate::format::disk::Table;
use crate::format::rows;
use crate::format::types::JournalOptions;

/// The log is split by shard and compressed only up to this shard count, since each flush makes a file per
/// shard.
const MAX_SPLIT_SHARDS: u32 = 32;
/// Starts a new table file for each shard (the key's first four bytes).
const SPLIT_BY_SHARD: &str =
    "sst_partitioner_factory={id=SstPartitionerFixedPrefixFactory;length=4}";
/// The manifest is written anew when it has grown by half. It has the first and last key of every file since then, so
/// a purge waits for a new one.
const MANIFEST_GROWTH: &str = "max_manifest_space_amp_pct=50";
const MANIFEST_PREALLOCATION_BYTES: usize = 64 << 10;
/// A compressed block of this size holds about fifty small records. Doubling it would save 4 % of the space,
/// but slow each point read.
const LOG_BLOCK_BYTES: usize = 8 << 10;
/// Smaller values stay inline, where they cost less than in a blob file.
const MIN_BLOB_BYTES: u64 = 64;
/// Gives about 1 % false positives.
const FILTER_BITS_PER_KEY: f64 = 10.0;
/// The block size, except in the compressed log.
const BLOCK_BYTES: usize = 4 << 10;
/// Level-0 files that may await compaction before writes stall.
const MAX_UNMERGED: i32 = 100_000;
/// Pending compaction bytes before writes stall.
const MAX_UNMERGED_BYTES: usize = 1 << 50;
/// The target file size is `reserve_free_bytes` divided by this, clamped to `MIN_FILE_BYTES..=MAX_FILE_BYTES`.
const FILES_PER_RESERVE: u64 = 20;
const MIN_FILE_BYTES: u64 = 1 << 20;
const MAX_FILE_BYTES: u64 = 64 << 20;
/// Both the number of files in level 1 and the size ratio between levels.
const LEVEL_FANOUT: u8 = 5;
/// The maximum number of files in one compaction. Two compactions can run at a time.
const FILES_PER_MERGE: u64 = 8;
const SMALL_WRITE_BUFFER_BYTES: usize = 1 << 20;
const SNAPSHOT_WRITE_BUFFER_BYTES: usize = 8 << 20;

pub(crate) fn database(options: &JournalOptions) -> Options {
    let mut db = Options::default();
    db.create_if_missing(true);
    db.create_missing_column_families(true);
    db.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    db.set_recycle_log_file_num(0);
    db.set_track_and_verify_wals_in_manifest(true);
    db.set_paranoid_checks(true);
    db.set_use_fsync(false);
    db.set_max_open_files(match options.max_open_files {
        ..0 => -1,
        some => some.max(64),
    });
    // One flush and two compactions.
    db.set_max_background_jobs(3);
    // The random-access hint would turn off the kernel's readahead, and RocksDB has none of its own for blob
    // files.
    db.set_advise_random_on_open(false);
    db.set_bytes_per_sync(1 << 20);
    // Force a flush when the write-ahead log reaches this size. Otherwise, tables that are rarely written or
    // bypass the write-ahead log would keep its old files from being deleted.
    db.set_max_total_wal_size(3 * size_u64(options.write_buffer_bytes));
    // At the level `Info`, RocksDB logs keys, which may hold the hash of a value that a purge has removed.
    db.set_log_level(if cfg!(test) {
        LogLevel::Info
    } else {
        LogLevel::Warn
    });
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(16 << 20);
    db.set_stats_dump_period_sec(0);
    // These only help concurrent writers.
    db.set_allow_concurrent_memtable_write(false);
    db.set_enable_write_thread_adaptive_yield(false);
    db.set_max_manifest_file_size(1);
    db.set_manifest_preallocation_size(MANIFEST_PREALLOCATION_BYTES);
    db.get_options_from_string(MANIFEST_GROWTH).unwrap_or(db)
}

/// Options for opening a database for writing. RocksDB normally preallocates a write buffer's worth of space
/// for its write-ahead log. On a nearly full disk that is disabled, to leave the space for the other files.
pub(crate) fn for_writing(options: &JournalOptions) -> Options {
    let mut db = database(options);
    if !is_nearly_full(options) {
        return db;
    }
    let low_disk_options = db.get_options_from_string("allow_fallocate=false");
    low_disk_options.unwrap_or(db)
}

fn is_nearly_full(options: &JournalOptions) -> bool {
    free_bytes(&options.data_dir).is_ok_and(|free| free < 4 * size_u64(options.write_buffer_bytes))
}

/// Whether new log rows go to compressed per-shard tables instead of blob files.
pub(super) fn splits_log(options: &JournalOptions) -> bool {
    #[cfg(test)]
    if crate::tests::kit::writes_blobs(&options.data_dir) {
        return false;
    }
    options.identity.shards <= MAX_SPLIT_SHARDS
}

pub(crate) fn tables(
    options: &JournalOptions,
    clock: &Arc<dyn Clock>,
) -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(options.block_cache_bytes);
    let table = |table: Table| {
        let options = match table {
            Table::Log => log(options, &cache),
            Table::Index => index(options, &cache, clock),
            Table::Snapshot => snapshot(options, &cache),
            Table::Meta => small(&cache),
        };
        ColumnFamilyDescriptor::new(table.name(), options)
    };
    let default = ColumnFamilyDescriptor::new("default", small(&cache));
    Table::ALL.into_iter().map(table).chain([default]).collect()
}

/// The target table file size, chosen so that compactions fit into the disk reserve, if any.
fn file_bytes(options: &JournalOptions) -> u64 {
    match options.reserve_free_bytes {
        0 => MAX_FILE_BYTES,
        reserve => (reserve / FILES_PER_RESERVE).clamp(MIN_FILE_BYTES, MAX_FILE_BYTES),
    }
}

/// Options of a table that grows with every command. A compaction backlog slows reads but must never stall
/// writes: RocksDB would stall all tables, votes included.
fn growing(options: &JournalOptions) -> Options {
    let mut cf = Options::default();
    let file_bytes = file_bytes(options);
    cf.set_target_file_size_base(file_bytes);
    cf.set_max_bytes_for_level_base(file_bytes * u64::from(LEVEL_FANOUT));
    cf.set_max_bytes_for_level_multiplier(f64::from(LEVEL_FANOUT));
    cf.set_max_compaction_bytes(file_bytes * FILES_PER_MERGE);
    // Databases from release 0.1.0 have a few sorted runs in the last levels, where one file may overlap the whole run
    // below it. Dynamic level sizes, or compaction by age, would merge those runs in one huge compaction. Fixed-size
    // levels fill from the top, so the runs are merged one file at a time.
    cf.set_level_compaction_dynamic_level_bytes(false);
    cf.set_ttl(0);
    cf.set_periodic_compaction_seconds(0);
    cf.set_level_zero_slowdown_writes_trigger(MAX_UNMERGED);
    cf.set_level_zero_stop_writes_trigger(MAX_UNMERGED);
    cf.set_soft_pending_compaction_bytes_limit(MAX_UNMERGED_BYTES);
    cf.set_hard_pending_compaction_bytes_limit(MAX_UNMERGED_BYTES);
    cf
}

fn log(options: &JournalOptions, cache: &Cache) -> Options {
    let mut cf = growing(options);
    cf.set_write_buffer_size(options.write_buffer_bytes);
    cf.set_max_write_buffer_number(3);
    cf.set_compression_type(DBCompressionType::Lz4);
    let damaged = damaged_tables::marked(&options.data_dir.join(DATABASE));
    cf.set_disable_auto_compactions(!damaged.is_empty());
    if splits_log(options) {
        return split_log(cf, options, cache);
    }
    cf.set_enable_blob_files(true);
    cf.set_min_blob_size(MIN_BLOB_BYTES);
    // Records are a few hundred bytes, and compress poorly one by one.
    cf.set_blob_compression_type(DBCompressionType::None);
    cf.set_enable_blob_gc(false);
    cf.set_block_based_table_factory(&blocks(cache, false));
    cf
}

/// Options for per-shard log tables. Even large rows stay inline, because a table that refers to blobs cannot
/// be deleted without reading it.
fn split_log(mut cf: Options, options: &JournalOptions, cache: &Cache) -> Options {
    let mut cf = cf.get_options_from_string(SPLIT_BY_SHARD).unwrap_or(cf);
    // Compact each flushed file at once to split it by shard, unless the disk is nearly full.
    if !is_nearly_full(options) {
        cf.set_level_zero_file_num_compaction_trigger(1);
    }
    // Every flush rewrites level 1, so keep it small and move its oldest files down first.
    let usual_bytes = file_bytes(options) * u64::from(LEVEL_FANOUT);
    let level_bytes = size_u64(options.write_buffer_bytes).clamp(1, usual_bytes);
    cf.set_max_bytes_for_level_base(level_bytes);
    cf.set_compaction_pri(CompactionPri::OldestSmallestSeqFirst);
    // Enlarge the step from level 1 to level 2, so that the deeper levels keep their usual sizes although
    // level 1 is smaller. `growing` explains why level sizes are fixed.
    let factor = i32::try_from(usual_bytes.div_ceil(level_bytes)).unwrap_or(1);
    cf.set_max_bytes_for_level_multiplier_additional(&[1, factor, 1, 1, 1, 1, 1]);
    let mut table = blocks(cache, false);
    table.set_block_size(LOG_BLOCK_BYTES);
    cf.set_block_based_table_factory(&table);
    cf
}

fn index(options: &JournalOptions, cache: &Cache, clock: &Arc<dyn Clock>) -> Options {
    let mut cf = growing(options);
    cf.set_write_buffer_size(options.index_write_buffer_bytes);
    cf.set_max_write_buffer_number(3);
    cf.set_compression_type(DBCompressionType::Lz4);
    cf.set_prefix_extractor(SliceTransform::create(
        "phalanx.stream.1",
        rows::stream_prefix,
        Some(rows::is_of_stream),
    ));
    cf.set_memtable_prefix_bloom_ratio(0.05);
    cf.set_memtable_whole_key_filtering(true);
    cf.set_block_based_table_factory(&blocks(cache, true));
    cf.set_compaction_filter_factory(ExpiryFilterFactory(Arc::clone(clock)));
    cf
}

fn snapshot(options: &JournalOptions, cache: &Cache) -> Options {
    let mut cf = growing(options);
    cf.set_write_buffer_size(cgroup::scaled(SNAPSHOT_WRITE_BUFFER_BYTES));
    cf.set_max_write_buffer_number(3);
    cf.set_compression_type(DBCompressionType::Lz4);
    cf.set_block_based_table_factory(&blocks(cache, true));
    cf
}

fn small(cache: &Cache) -> Options {
    let mut cf = Options::default();
    cf.set_write_buffer_size(SMALL_WRITE_BUFFER_BYTES);
    cf.set_block_based_table_factory(&blocks(cache, false));
    cf
}

fn blocks(cache: &Cache, filter: bool) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(BLOCK_BYTES);
    table.set_format_version(6);
    // Filters and indexes count against the cache. Pin those that every lookup needs.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    if filter {
        table.set_bloom_filter(FILTER_BITS_PER_KEY, false);
        table.set_partition_filters(true);
        table.set_whole_key_filtering(true);
        table.set_optimize_filters_for_memory(true);
    }
    table
}

fn size_u64(size: usize) -> u64 {
    u64::try_from(size).unwrap_or(u64::MAX)
}
