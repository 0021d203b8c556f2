//! A broker connection that is opened on first use and shared by all senders.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::DeliveryError;

/// How long a failure to connect is cached, so that waiting callers share it instead of each trying again.
const FAILURE_LIFETIME: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Connection<T>(Mutex<Option<Attempt<T>>>);

#[derive(Debug)]
struct Attempt<T> {
    result: Result<Arc<T>, DeliveryError>,
    ended: Instant,
}

impl<T> Connection<T> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the open connection if `is_usable` accepts it, or a very recent failure to connect. Otherwise
    /// runs `connect` and caches its result.
    ///
    /// `connect` must have its own timeout, and the caller must not put one around this call. A cancelled attempt
    /// leaves no result, so each waiter would start another with the little time that it has left, and none would end.
    pub(crate) async fn get(
        &self,
        is_usable: impl Fn(&T) -> bool,
        connect: impl Future<Output = Result<T, DeliveryError>>,
    ) -> Result<Arc<T>, DeliveryError> {
        let mut last = self.0.lock().await;
        let still_holds = |attempt: &&Attempt<T>| match &attempt.result {
            Ok(connection) => is_usable(connection),
            Err(_) => attempt.ended.elapsed() < FAILURE_LIFETIME,
        };
        if let Some(attempt) = last.as_ref().filter(still_holds) {
            return attempt.result.clone();
        }
        let result = connect.await.map(Arc::new);
        *last = Some(Attempt {
            result: result.clone(),
            ended: Instant::now(),
        });
        result
    }
}
