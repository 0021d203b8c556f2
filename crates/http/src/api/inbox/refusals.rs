//! Logs, counts and remembers refused inbox requests, because their senders may not retry.
//!
//! Invariant: no sender-controlled text is kept or logged. Memory use and log volume are therefore bounded
//! by the number of inboxes times the number of problem codes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use http::HeaderMap;
use http::header::AUTHORIZATION;
use jiff::Timestamp;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use phalanx_net::webhook_signature::has_signature;

use crate::api::app::App;
use crate::metrics::inbox_refusals;
use crate::response::code::Code;

/// The label for any inbox that is in neither the code nor the settings.
const UNKNOWN: &str = "(unknown)";
/// How long a refusal is remembered if the request had a signature or a token. This applies even if those
/// were invalid, since the fault may be a wrong secret on this node.
const RETENTION: Duration = Duration::from_secs(15 * 60);
const ANONYMOUS_RETENTION: Duration = Duration::from_secs(60);
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The recent refusals of one inbox with one code.
#[derive(Debug, Clone)]
pub(crate) struct Refused {
    pub(crate) inbox: String,
    pub(crate) code: Code,
    pub(crate) count: u64,
    pub(crate) since: Timestamp,
    expires: Instant,
    next_log: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<(String, &'static str), Refused>>);

impl Refusals {
    pub(crate) fn recent(&self, now: Instant) -> Vec<Refused> {
        let all = self.0.lock();
        all.values()
            .filter(|it| it.expires > now)
            .cloned()
            .collect()
    }

    /// Counts a refusal. If it is time to log again, returns the count so far for this inbox and code.
    fn add(
        &self,
        inbox: &str,
        code: Code,
        retention: Duration,
        now: Instant,
        time: Timestamp,
    ) -> Option<u64> {
        let mut all = self.0.lock();
        all.retain(|_, it| it.expires > now);
        let key = (inbox.to_owned(), code.describe().name);
        let refused = all.entry(key).or_insert_with(|| Refused {
            inbox: inbox.to_owned(),
            code,
            count: 0,
            since: time,
            expires: now,
            next_log: now,
        });
        refused.count += 1;
        refused.expires = refused.expires.max(now + retention);
        if now < refused.next_log {
            return None;
        }
        refused.next_log = now + LOG_INTERVAL;
        Some(refused.count)
    }
}

/// Records a refusal if `path` is an inbox's. Omits the problem's detail, which may quote the body.
pub(crate) fn record(app: &App, path: &str, headers: &HeaderMap, code: Code) {
    let Some(rest) = path.strip_prefix("/v1/inbox/") else {
        return;
    };
    let name = rest.split('/').next().unwrap_or_default();
    let name = percent_decode_str(name).decode_utf8_lossy();
    let inbox = match super::is_known(app, &name) {
        true => &*name,
        false => UNKNOWN,
    };
    let retention = match has_signature(headers) || headers.contains_key(AUTHORIZATION) {
        true => RETENTION,
        false => ANONYMOUS_RETENTION,
    };
    let (now, time) = (Instant::now(), app.router.now());
    let due = app.inbox_refusals.add(inbox, code, retention, now, time);
    let (status, code) = (code.describe().status.as_u16(), code.describe().name);
    inbox_refusals(inbox.to_owned(), code).increment(1);
    if let Some(count) = due {
        phalanx_base::warn!(inbox, status, code, count, "refused a webhook");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_logged_once_a_minute_and_expire() {
        let (refusals, start) = (Refusals::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let add = |retention, seconds| {
            refusals.add(
                "a",
                Code::Unauthenticated,
                retention,
                at(seconds),
                Timestamp::UNIX_EPOCH,
            )
        };
        assert_eq!(add(ANONYMOUS_RETENTION, 0), Some(1));
        assert!(refusals.recent(at(60)).is_empty());

        assert_eq!(add(RETENTION, 100), Some(1));
        assert_eq!(add(ANONYMOUS_RETENTION, 159), None);
        assert_eq!(add(ANONYMOUS_RETENTION, 160), Some(3));
        assert_eq!(refusals.recent(at(999)).len(), 1);
        assert!(refusals.recent(at(1000)).is_empty());
    }
}
