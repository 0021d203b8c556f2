//! Compares messages between nodes with their lines in `tests/golden/protocol_<version>.txt`.

use std::fmt::Write as _;

use bytes::Bytes;

/// The lines of one version.
pub struct Golden {
    pub lines: &'static str,
    missing: String,
}

impl Golden {
    pub fn version(version: u32) -> Self {
        let lines = match version {
            11 => include_str!("../../golden/protocol_11.txt"),
            12 => include_str!("../../golden/protocol_12.txt"),
            _ => panic!("version {version} has no file"),
        };
        Self {
            lines,
            missing: String::new(),
        }
    }

    /// Compares `written` with the golden line `name`, and returns the golden bytes.
    pub fn check(&mut self, name: &str, written: &[u8]) -> Bytes {
        let hex: String = written.iter().map(|byte| format!("{byte:02x}")).collect();
        let stored = self.lines.lines().find_map(|line| {
            let (found, bytes) = line.split_once(' ')?;
            (found == name).then_some(bytes)
        });
        if stored != Some(&hex) {
            writeln!(self.missing, "{name} {hex}").expect("a string grows");
        }
        let digits = stored.unwrap_or(&hex).as_bytes().chunks(2);
        let byte = |pair: &[u8]| {
            u8::from_str_radix(std::str::from_utf8(pair).expect("ASCII"), 16).expect("hex digits")
        };
        digits.map(byte).collect::<Vec<u8>>().into()
    }

    pub fn end(self) {
        assert!(self.missing.is_empty(), "not as pinned:\n{}", self.missing);
    }
}
