//! Rate-limits repeated log messages.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long repeats of a message are suppressed.
const THROTTLE_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum distinct messages per interval.
const MAX_ENTRIES: usize = 64;

/// Recently logged messages.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<String, Instant>>);

impl LogThrottle {
    /// Whether to log this message now.
    pub fn should_log(&self, text: &str) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|_, at| at.elapsed() < THROTTLE_INTERVAL);
        if logged.contains_key(text) || logged.len() >= MAX_ENTRIES {
            return false;
        }
        logged.insert(text.to_owned(), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeats_are_suppressed_and_distinct_messages_are_capped() {
        let throttle = LogThrottle::default();
        assert!(throttle.should_log("x") && !throttle.should_log("x"));
        let news = (0..10 * MAX_ENTRIES).filter(|n| throttle.should_log(&n.to_string()));
        assert_eq!(news.count(), MAX_ENTRIES - 1);
    }
}
