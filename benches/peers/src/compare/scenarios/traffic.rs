//! Measures the traffic between nodes with the kernel's TCP socket counters, because nodes have no metric for it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::process::Command;

use crate::compare::CompareError;
use crate::compare::process::{find_program, output_of};

/// The connections between members at one moment, by local and remote address.
#[derive(Debug)]
pub(super) struct Sockets(BTreeMap<[SocketAddr; 2], Socket>);

#[derive(Debug, Clone, Copy, Default)]
struct Socket {
    process: u64,
    /// The number of TCP segments that carried data. A segment may hold several messages.
    packets: u64,
    bytes: u64,
}

/// The path of iproute2's `ss`.
pub(super) fn program() -> Option<PathBuf> {
    find_program("ss", &["/usr/sbin".into()])
}

impl Sockets {
    /// Reads the connections to or from `members`.
    pub(super) async fn read(members: &[SocketAddr]) -> Result<Self, CompareError> {
        let mut command = Command::new(program().unwrap_or_else(|| "ss".into()));
        command.args(["-tinpHO", "state", "established"]);
        let sockets = Self::parse(&output_of("ss", &mut command).await?, members);
        if sockets.0.is_empty() {
            let why = "`ss` shows no connection between the nodes";
            return Err(CompareError::Measure(why.to_owned()));
        }
        Ok(sockets)
    }

    fn parse(text: &str, members: &[SocketAddr]) -> Self {
        let sockets = text.lines().filter_map(socket);
        let of_members = sockets.filter(|(ends, _)| ends.iter().any(|end| members.contains(end)));
        Self(of_members.collect())
    }

    /// The packets and bytes that a process has sent since `before`.
    pub(super) fn sent_since(&self, before: &Self, process: u32) -> [u64; 2] {
        let [mut packets, mut bytes] = [0, 0];
        for (ends, now) in &self.0 {
            if now.process == u64::from(process) {
                let then = before.0.get(ends).copied().unwrap_or_default();
                packets += now.packets.saturating_sub(then.packets);
                bytes += now.bytes.saturating_sub(then.bytes);
            }
        }
        [packets, bytes]
    }

    /// How many sockets were closed since `before`. Their counters are lost.
    pub(super) fn closed_since(&self, before: &Self) -> usize {
        let closed = before.0.keys().filter(|ends| !self.0.contains_key(*ends));
        closed.count()
    }
}

fn socket(line: &str) -> Option<([SocketAddr; 2], Socket)> {
    // Skip the first two columns, which hold the sizes of the receive and send queues.
    let mut columns = line.split_whitespace().skip(2);
    let local: SocketAddr = columns.next()?.parse().ok()?;
    let remote: SocketAddr = columns.next()?.parse().ok()?;
    // `ss` leaves out a counter that is 0.
    let socket = Socket {
        process: number_after(line, ",pid=")?,
        packets: number_after(line, " data_segs_out:").unwrap_or(0),
        bytes: number_after(line, " bytes_sent:").unwrap_or(0),
    };
    Some(([local, remote], socket))
}

fn number_after(line: &str, label: &str) -> Option<u64> {
    let (_, rest) = line.split_once(label)?;
    rest.split([' ', ',']).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_process_sent_to_members_meanwhile_counts() {
        let before = r#"
0 0 127.0.0.1:500 127.0.0.1:7 users:(("phalanx",pid=1,fd=4)) bbr bytes_sent:110 bytes_acked:111 segs_out:4 data_segs_out:2 send 8bps
9 0 127.0.0.1:7 127.0.0.1:500 users:(("phalanx",pid=2,fd=5)) bbr bytes_received:110 segs_out:2 data_segs_in:2
0 0 127.0.0.1:501 127.0.0.1:7 users:(("phalanx",pid=3,fd=4)) bbr bytes_sent:1 data_segs_out:1"#;
        let after = r#"
0 0 127.0.0.1:500 127.0.0.1:7 users:(("phalanx",pid=1,fd=4)) bbr bytes_sent:410 bytes_acked:411 segs_out:9 data_segs_out:5 send 8bps
0 0 127.0.0.1:502 127.0.0.1:7 users:(("phalanx",pid=1,fd=6)) bbr bytes_sent:20 data_segs_out:1
0 0 127.0.0.1:80 127.0.0.1:503 users:(("phalanx",pid=1,fd=7)) bbr bytes_sent:999 data_segs_out:99
0 0 127.0.0.1:7 127.0.0.1:500 users:(("phalanx",pid=2,fd=5)) bbr bytes_sent:7 data_segs_out:1"#;
        let members = [SocketAddr::from(([127, 0, 0, 1], 7))];
        let [before, after] = [before, after].map(|text| Sockets::parse(text, &members));
        assert_eq!(after.sent_since(&before, 1), [4, 320]);
        assert_eq!(after.sent_since(&before, 2), [1, 7]);
        assert_eq!(after.closed_since(&before), 1);
    }
}
