//! The child processes in which a node runs modules. `node` is the node's process id.

use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

/// The parent of a process that has not ended.
pub fn parent_of(process: i32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // `pid (name) state parent ...`
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}

/// The running children of a node.
pub fn of(node: u32) -> Vec<i32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let processes = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    processes
        .filter(|it| parent_of(*it) == Some(node))
        .collect()
}

/// Kills the children of a node, and returns them without waiting for their end.
pub fn kill(node: u32) -> Vec<i32> {
    let engines = of(node);
    for engine in &engines {
        let killed = kill_process(Pid::from_raw(*engine).unwrap(), Signal::KILL);
        assert!(matches!(killed, Ok(()) | Err(Errno::SRCH)), "{killed:?}");
    }
    engines
}
