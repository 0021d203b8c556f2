//! The memory limit of this process's control group, as a container or a systemd unit sets it.

use std::path::Path;
use std::sync::OnceLock;
use std::{fs, io};

/// Below this memory limit, non-configurable buffers are scaled down.
const AMPLE_BYTES: u64 = 2 << 30;

/// The lowest memory limit of this cgroup and its ancestors, in bytes. Read once.
pub(crate) fn memory_limit() -> Option<u64> {
    static LIMIT: OnceLock<Option<u64>> = OnceLock::new();
    *LIMIT.get_or_init(|| {
        let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
        lowest_limit(&groups, Path::new("/sys/fs/cgroup"))
    })
}

/// Scales a buffer size down proportionally if the memory limit is below `AMPLE_BYTES`.
pub fn scaled(bytes: usize) -> usize {
    let limit = memory_limit().unwrap_or(AMPLE_BYTES).min(AMPLE_BYTES);
    (bytes as f64 * limit as f64 / AMPLE_BYTES as f64) as usize
}

/// Disables transparent huge pages if the memory limit is low. The allocator requests huge pages, and touching
/// one byte of such a page commits all of its 2 MiB. That adds about 100 MiB on a small node.
pub fn avoid_huge_pages() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if memory_limit().is_some_and(|limit| limit < AMPLE_BYTES) {
        rustix::thread::disable_transparent_huge_pages(true)?;
    }
    Ok(())
}

/// The lowest memory limit of the cgroups listed in `groups` and of their ancestors, read from below `mount`.
///
/// `groups` is the text of `/proc/self/cgroup`: one `id:controllers:path` line per hierarchy, with no controllers
/// in cgroup v2. A container's group may be listed under the host's path but mounted directly at `mount`. Its
/// limit is still found, because the walk over the ancestors ends there.
fn lowest_limit(groups: &str, mount: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            if controllers.is_empty() {
                // `memory.high` counts as a limit too: above it, the kernel throttles the process until it hardly runs.
                files.extend(["memory.max", "memory.high"].map(|it| mount.join(group).join(it)));
            } else if controllers.split(',').any(|name| name == "memory") {
                let group = mount.join("memory").join(group);
                files.push(group.join("memory.limit_in_bytes"));
            }
        }
    }
    // "Unlimited" is `max` in cgroup v2, and nearly 2^63 in v1.
    let limit = |file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
    let lowest = files.iter().filter_map(limit).min();
    lowest.filter(|bytes| *bytes < 1 << 62)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let mount = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let file = mount.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, format!("{text}\n")).unwrap();
        }
        lowest_limit(groups, mount.path())
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        let unit = "0::/a.slice/b:c.service\n";
        let (own, slice) = ("a.slice/b:c.service/memory.max", "a.slice/memory.max");
        assert_eq!(limit(unit, &[(own, "max"), (slice, "max")]), None);
        assert_eq!(limit(unit, &[(own, "max"), (slice, "7")]), Some(7));
        assert_eq!(limit(unit, &[(own, "5"), (slice, "7")]), Some(5));
        let high = ("a.slice/memory.high", "3");
        assert_eq!(limit(unit, &[(own, "5"), high]), Some(3));
        assert_eq!(limit(unit, &[("other.slice/memory.max", "1")]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "9")]), Some(9));
    }

    #[test]
    fn version_1_is_read_also_where_the_mount_hides_the_path() {
        let groups = "5:cpu:/x\n4:memory:/docker/abc\n0::/\n";
        let root = "memory/memory.limit_in_bytes";
        assert_eq!(limit(groups, &[(root, "9223372036854771712")]), None);
        assert_eq!(limit(groups, &[(root, "8")]), Some(8));
        let own = "memory/docker/abc/memory.limit_in_bytes";
        assert_eq!(limit(groups, &[(root, "8"), (own, "6")]), Some(6));
    }
}
