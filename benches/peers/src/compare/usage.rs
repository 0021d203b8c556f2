//! The processor time, memory and disk writes of servers and their children, from Linux's `/proc`.

use std::path::Path;
use std::time::Duration;

use super::CompareError;
use super::process::Process;

/// The fields of `proc_pid_stat(5)` that are used here.
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    id: u32,
    parent: u32,
    /// User and kernel CPU time, including exited children, at 10 ms resolution.
    time: Duration,
}

/// Total CPU time of the servers and their children.
pub(super) fn processor_time(servers: &[Process]) -> Result<Duration, CompareError> {
    Ok(with_children(servers)?.iter().map(|stat| stat.time).sum())
}

/// Resident memory. Shared pages, such as PostgreSQL's buffers, count once.
pub(super) fn resident_bytes(servers: &[Process]) -> Result<u64, CompareError> {
    let of = |stat: &Stat| {
        let text = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", stat.id)).ok()?;
        let size = text.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        size.split_whitespace().next()?.parse::<u64>().ok()
    };
    Ok(1024 * with_children(servers)?.iter().filter_map(of).sum::<u64>())
}

/// Bytes that a process has written to disk. A page rewritten after a sync counts again.
pub(super) fn written_bytes(server: &Process) -> Result<u64, CompareError> {
    let file = format!("/proc/{}/io", server.id());
    let text = std::fs::read_to_string(&file);
    let text = text.map_err(CompareError::system(format!("read {file}")))?;
    let bytes = text
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes: "));
    let bytes = bytes.and_then(|bytes| bytes.parse::<u64>().ok());
    bytes.ok_or_else(|| CompareError::Measure(format!("{file} has no write_bytes")))
}

/// The total file size of a flat directory, ignoring concurrently deleted files.
pub(super) fn directory_bytes(directory: &Path) -> Result<u64, CompareError> {
    let action = format!("read {}", directory.display());
    let entries = std::fs::read_dir(directory).map_err(CompareError::system(action))?;
    let files = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    Ok(files.map(|file| file.len()).sum())
}

/// Reads the statistics of the servers and their child processes. Children are found by parent id, because
/// PostgreSQL's child processes leave the server's process group.
fn with_children(servers: &[Process]) -> Result<Vec<Stat>, CompareError> {
    let ids: Vec<u32> = servers.iter().map(Process::id).collect();
    let entries = std::fs::read_dir("/proc").map_err(CompareError::system("read /proc"))?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<u32>().ok())
        .filter_map(|id| parse(&std::fs::read_to_string(format!("/proc/{id}/stat")).ok()?))
        .filter(|stat| ids.contains(&stat.id) || ids.contains(&stat.parent))
        .collect())
}

fn parse(stat: &str) -> Option<Stat> {
    // Split at the last `)`, which ends the process name: the name itself may contain spaces and parentheses.
    let (head, fields) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let ticks = fields.get(11..15)?.iter().map(|f| f.parse::<u64>().ok());
    Some(Stat {
        id: head.split(' ').next()?.parse().ok()?,
        parent: fields.get(1)?.parse().ok()?,
        time: Duration::from_millis(10 * ticks.sum::<Option<u64>>()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_includes_the_kernel_and_ended_children() {
        let stat = "7 (a) b) S 3 7 7 0 -1 4194304 90 0 0 0 120 35 4 1 20 0 12 0";
        let expected = Stat {
            id: 7,
            parent: 3,
            time: Duration::from_millis(1_600),
        };
        assert_eq!(parse(stat), Some(expected));
        assert_eq!(parse("7 (a) S 1"), None);
    }
}
