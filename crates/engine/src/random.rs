//! The random bytes behind `context.uuid()` and `context.randomHex()`.

use std::cell::RefCell;
use std::collections::VecDeque;

use rand::TryRng as _;
use rand::rngs::SysRng;

/// Reads random bytes from the OS. A call may be repeated, so its values are recorded.
#[derive(Debug, Default)]
pub(crate) struct Random {
    recorded: RefCell<VecDeque<String>>,
    replayed: RefCell<VecDeque<String>>,
}

impl Random {
    pub(crate) fn begin_call(&self) {
        self.recorded.borrow_mut().clear();
    }

    /// The values of the latest module call.
    pub(crate) fn recorded(&self) -> VecDeque<String> {
        self.recorded.borrow().clone()
    }

    /// Makes this generator first return `values`.
    pub(crate) fn replay(&self, values: VecDeque<String>) {
        self.replayed.replace(values);
    }

    /// Returns `count` random bytes as lower-case hex.
    pub(crate) fn hex(&self, count: u16) -> String {
        if let Some(hex) = self.replayed.borrow_mut().pop_front() {
            return hex;
        }
        let mut bytes = vec![0_u8; usize::from(count)];
        // A failure here is not the module's fault, so crash the engine instead of throwing.
        SysRng
            .try_fill_bytes(&mut bytes)
            .expect("the OS random number generator failed");
        let digits = bytes.into_iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        let hex: String = digits
            .filter_map(|digit| char::from_digit(u32::from(digit), 16))
            .collect();
        self.recorded.borrow_mut().push_back(hex.clone());
        hex
    }
}
