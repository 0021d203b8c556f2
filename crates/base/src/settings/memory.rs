//! Fits the default sizes of caches and buffers to a memory limit.
//!
//! Invariants: explicit values never change, no default grows, and valid settings stay valid.

use super::Settings;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;
/// The memory that a node uses with empty caches: code, stacks, and non-configurable buffers.
const BASE_BYTES: f64 = (48 * MIB) as f64;
/// The share of the memory limit that `BASE_BYTES` and the configurable caches and buffers may use together. The rest
/// is left for allocator overhead, connections and the page cache.
const PLANNED_SHARE: f64 = 0.75;

/// Log messages from [`fit`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fitted {
    /// The defaults that were lowered.
    pub(super) note: Option<String>,
    /// Set if caches and buffers can still exceed the limit.
    pub(super) warning: Option<String>,
}

/// A setting that bounds memory.
struct Size<'a> {
    key: &'static str,
    value: &'a mut usize,
    /// The most memory that each unit of `value` can use, in bytes.
    weight: usize,
    /// A default is never lowered below this value.
    floor: usize,
}

impl Size<'_> {
    fn bytes(&self) -> f64 {
        *self.value as f64 * self.weight as f64
    }
}

#[rustfmt::skip]
fn sizes(settings: &mut Settings) -> [Size<'_>; 11] {
    let Settings { http, cluster, journal, actors, projections, .. } = settings;
    let shards = usize::try_from(cluster.shards.max(1)).unwrap_or(usize::MAX);
    let least_resident = actors.max_concurrent_activations.max(1000);
    let least_bodies = http.max_body_bytes.max(2 * MIB);
    [
        ("actors.max_resident", &mut actors.max_resident, 10 * KIB, least_resident),
        // The weight is 2, because the limit counts encoded bytes and a state takes more space in memory.
        ("actors.max_resident_bytes", &mut actors.max_resident_bytes, 2, 2 * MIB),
        ("actors.state_cache_bytes", &mut actors.state_cache_bytes, 1, 2 * MIB),
        ("actors.fold_cache_bytes", &mut actors.fold_cache_bytes, 1, MIB),
        // Weight 2: the limit applies separately to request bodies and to states being sent.
        ("actors.max_in_flight_bytes", &mut actors.max_in_flight_bytes, 2, least_bodies),
        // Weight 2: the limit applies separately to partial bodies and to large answers.
        ("http.max_buffered_bytes", &mut http.max_buffered_bytes, 2, least_bodies),
        ("journal.block_cache_bytes", &mut journal.block_cache_bytes, 1, 4 * MIB),
        // The weight is 3, because up to three write buffers of each kind can be in memory at once.
        ("journal.write_buffer_bytes", &mut journal.write_buffer_bytes, 3, 2 * MIB),
        ("journal.index_write_buffer_bytes", &mut journal.index_write_buffer_bytes, 3, MIB),
        ("journal.log_cache_bytes_per_shard", &mut journal.log_cache_bytes_per_shard, shards, 64 * KIB),
        // The limit is per projection; the weight assumes a few projections.
        ("projections.cache_rows", &mut projections.cache_rows, 2 * KIB, 1000),
    ]
    .map(|(key, value, weight, floor)| Size { key, value, weight, floor })
}

/// Scales all default sizes down by the same factor, so that they fit into the memory left by the explicitly
/// set sizes.
pub(super) fn fit(
    settings: &mut Settings,
    limit_bytes: u64,
    is_set: impl Fn(&str) -> bool,
) -> Fitted {
    let total = |sizes: &[Size<'_>]| sizes.iter().map(Size::bytes).sum::<f64>();
    let mebibytes = |bytes: f64| (bytes / MIB as f64).ceil();
    let line = |size: &Size<'_>| format!("{} = {}", size.key, size.value);
    let (mut set, mut defaults): (Vec<_>, Vec<_>) = sizes(settings)
        .into_iter()
        .partition(|size| is_set(size.key));
    let limit = limit_bytes as f64;
    let room = limit * PLANNED_SHARE - BASE_BYTES - total(&set);
    let factor = room.max(0.0) / total(&defaults).max(1.0);
    let mut lowered = Vec::new();
    for size in &mut defaults {
        let fitting = ((*size.value as f64 * factor) as usize).max(size.floor);
        if fitting < *size.value {
            *size.value = fitting;
            lowered.push(line(size));
        }
    }
    let limit_text = format!("the cgroup's memory limit of {} MiB", mebibytes(limit));
    let note = format!(
        "defaults lowered to fit {limit_text}: {}",
        lowered.join(", ")
    );
    let needed = BASE_BYTES + total(&set) + total(&defaults);
    let warning = (needed > limit).then(|| {
        set.sort_by(|one, other| other.bytes().total_cmp(&one.bytes()));
        let set: Vec<String> = set.iter().map(line).collect();
        let remedy = match set.as_slice() {
            [] => String::new(),
            set => format!(", or lower or remove {}", set.join(", ")),
        };
        format!(
            "with full caches and buffers the node uses about {} MiB, and may be killed at \
             {limit_text}; raise the limit{remedy}",
            mebibytes(needed)
        )
    });
    Fitted {
        note: (!lowered.is_empty()).then_some(note),
        warning,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(settings: &mut Settings) -> f64 {
        BASE_BYTES + sizes(settings).iter().map(Size::bytes).sum::<f64>()
    }

    #[test]
    fn an_ample_limit_changes_nothing() {
        let mut settings = Settings::default();
        assert_eq!(fit(&mut settings, 4 << 30, |_| false), Fitted::default());
        assert_eq!(settings, Settings::default());
    }

    #[test]
    fn the_defaults_fit_every_limit_that_a_node_can_run_in() {
        for limit in [128 << 20, 256 << 20, 1 << 30, 2 << 30] {
            let mut settings = Settings::default();
            let fitted = fit(&mut settings, limit, |_| false);
            assert_eq!(fitted.warning, None);
            assert!(fitted.note.unwrap().contains("actors.max_resident = "));
            let share = planned(&mut settings) / limit as f64;
            assert!((0.7..0.85).contains(&share), "{limit}: {share}");
        }
    }

    #[test]
    fn lowered_defaults_keep_the_rules_that_tie_them_to_other_keys() {
        let mut settings = Settings::default();
        settings.http.max_body_bytes = 7 * MIB;
        settings.actors.max_concurrent_activations = 5000;
        let fitted = fit(&mut settings, 0, |_| false);
        settings.validate().unwrap();
        assert!(fitted.warning.unwrap().ends_with("raise the limit"));
    }

    #[test]
    fn a_value_that_is_set_stays_and_takes_its_room_from_the_defaults() {
        let key = "journal.block_cache_bytes";
        let fitted = |limit| {
            let mut settings = Settings::default();
            let fitted = fit(&mut settings, limit, |it| it == key);
            assert_eq!(settings.journal.block_cache_bytes, 256 * MIB);
            (planned(&mut settings), fitted.warning)
        };
        let (planned, warning) = fitted(512 << 20);
        assert!(planned < (400 * MIB) as f64 && warning.is_none());
        assert!(fitted(256 << 20).1.unwrap().contains(key));
    }
}
