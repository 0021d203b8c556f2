//! Rate-limits repeated log messages.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long something that was logged is not logged again.
const THROTTLE_INTERVAL: Duration = Duration::from_secs(60);
/// Different things that are logged within that time.
const MAX_ENTRIES: usize = 64;

/// What was logged lately.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<String, Instant>>);

impl LogThrottle {
    /// Whether this is worth a line.
    pub fn is_news(&self, text: &str) -> bool {
        let mut told = self.0.lock();
        told.retain(|_, at| at.elapsed() < THROTTLE_INTERVAL);
        if told.contains_key(text) || told.len() >= MAX_ENTRIES {
            return false;
        }
        told.insert(text.to_owned(), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_told_twice_and_not_much_at_all() {
        let told = LogThrottle::default();
        assert!(told.is_news("x") && !told.is_news("x"));
        let news = (0..10 * MAX_ENTRIES).filter(|n| told.is_news(&n.to_string()));
        assert_eq!(news.count(), MAX_ENTRIES - 1);
    }
}
