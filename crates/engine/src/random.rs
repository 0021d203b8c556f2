//! The random bytes behind `context.uuid()` and `context.randomHex()`.

use std::cell::RefCell;
use std::collections::VecDeque;

use rand::TryRngCore as _;
use rand::rngs::OsRng;

/// Reads random bytes from the OS. In development mode each command is repeated, so the values of the
/// first run are recorded.
#[derive(Debug, Default)]
pub(crate) struct Random {
    recorded: RefCell<VecDeque<String>>,
    replayed: RefCell<VecDeque<String>>,
}

impl Random {
    pub(crate) fn begin_call(&self) {
        self.recorded.borrow_mut().clear();
    }

    /// Makes this generator first repeat the values that the generator `first` produced in its latest module call.
    pub(crate) fn replay(&self, first: &Self) {
        self.replayed.replace(first.recorded.borrow().clone());
    }

    /// Returns `count` random bytes as lower-case hex.
    pub(crate) fn hex(&self, count: u16, records: bool) -> String {
        if let Some(hex) = self.replayed.borrow_mut().pop_front() {
            return hex;
        }
        let mut bytes = vec![0_u8; usize::from(count)];
        // A failure here is not the module's fault, so crash the engine instead of throwing.
        OsRng
            .try_fill_bytes(&mut bytes)
            .expect("the OS random number generator failed");
        let digits = bytes.into_iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        let hex: String = digits
            .filter_map(|digit| char::from_digit(u32::from(digit), 16))
            .collect();
        if records {
            self.recorded.borrow_mut().push_back(hex.clone());
        }
        hex
    }
}
