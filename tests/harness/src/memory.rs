//! The memory of a process, as the kernel reports it.

use std::fs;

/// The memory for which a cgroup's limit ends a process: all that no file backs, in RAM or in swap.
///
/// It leaves out the pages of the binary and its libraries. The kernel drops those when memory is short, and charges
/// them to the cgroup that read them first. `None` if the process has ended.
pub fn anonymous_bytes(process: u32) -> Option<u64> {
    sum_of(process, &["RssAnon:", "RssShmem:", "VmSwap:"])
}

/// The whole resident set, with mapped files. `None` if the process has ended.
pub fn resident_bytes(process: u32) -> Option<u64> {
    sum_of(process, &["VmRSS:"])
}

fn sum_of(process: u32, fields: &[&str]) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    let bytes = |field: &&str| {
        let value = status.lines().find_map(|line| line.strip_prefix(field))?;
        Some(value.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
    };
    fields.iter().map(bytes).sum()
}
