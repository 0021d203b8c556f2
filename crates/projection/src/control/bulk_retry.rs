//! Retries or skips all dead letters of a projection.
//!
//! There can be any number of dead letters, so one pass over them may take several `retry_all` calls. Invariant: a
//! pass retries each dead letter once, and ignores those created after it began. A pass that skips also skips the
//! aggregate's later events that fail, but none that was stored after it began, so it ends.

use std::fmt;
use std::time::Duration;

use phalanx_answers::projections::RetriedAll;
use tokio::time::Instant;

use crate::query::views::Views;
use crate::state::error::OperationError;

/// How long one bulk retry request may keep starting retries of dead letters.
const TIME_BUDGET: Duration = Duration::from_secs(10);
/// How many dead letters are read at a time.
const PAGE_LETTERS: u32 = 256;

/// The range of dead-letter ids left to retry, and when the pass began.
#[derive(Debug, Clone, Copy)]
pub struct RetryCursor {
    after: i64,
    last: i64,
    began_us: i64,
}

impl RetryCursor {
    pub fn parse(text: &str) -> Option<Self> {
        let (after, rest) = text.split_once('.')?;
        let (last, began_us) = rest.split_once('.')?;
        Some(Self {
            after: after.parse().ok()?,
            last: last.parse().ok()?,
            began_us: began_us.parse().ok()?,
        })
    }
}

impl fmt::Display for RetryCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.after, self.last, self.began_us)
    }
}

impl Views {
    /// Retries or skips up to `limit` dead letters, resuming at `cursor`.
    #[doc(hidden)]
    pub async fn retry_all(
        &self,
        name: &str,
        skip: bool,
        cursor: Option<RetryCursor>,
        limit: u64,
    ) -> Result<RetriedAll, OperationError> {
        let mut cursor = match cursor {
            Some(cursor) => cursor,
            None => RetryCursor {
                after: 0,
                last: self.last_letter(name).await?,
                began_us: self.0.clock.now().as_microsecond(),
            },
        };
        let mut all = RetriedAll::default();
        let pass = self.continue_pass(name, skip, &mut cursor, limit, &mut all);
        let is_complete = Box::pin(pass).await;
        match is_complete {
            Ok(true) => {}
            Err(error) if all.attempted == 0 => return Err(error),
            // After partial progress, return the cursor instead of the error, so that the caller can resume. If the
            // error persists, the next call reports it.
            Ok(false) | Err(_) => all.next_cursor = Some(cursor.to_string()),
        }
        Ok(all)
    }

    /// Retries or skips the dead letters in `cursor`'s range until `limit` or `TIME_BUDGET` is reached. Advances
    /// `cursor` and adds the results to `all`. Returns whether it reached the end of the range.
    async fn continue_pass(
        &self,
        name: &str,
        skip: bool,
        cursor: &mut RetryCursor,
        limit: u64,
        all: &mut RetriedAll,
    ) -> Result<bool, OperationError> {
        let deadline = Instant::now() + TIME_BUDGET;
        loop {
            let mut page = self.dead_letters(name, cursor.after, PAGE_LETTERS).await?;
            page.retain(|letter| letter.id <= cursor.last);
            if page.is_empty() {
                return Ok(true);
            }
            for letter in page {
                while cursor.after < letter.id {
                    if all.attempted >= limit || Instant::now() >= deadline {
                        return Ok(false);
                    }
                    match self.retry(name, letter.id, skip).await {
                        Ok(retried) => {
                            all.attempted += 1;
                            all.handled += retried.handled;
                            all.skipped += u64::from(retried.skipped);
                            let next = retried.parked.filter(|it| it.time_us <= cursor.began_us);
                            if retried.skipped && next.is_some() {
                                continue;
                            }
                            all.failed += u64::from(!retried.resolved);
                            all.reason = all.reason.take().or(retried.reason);
                        }
                        // The dead letter was resolved after `page` was read.
                        Err(OperationError::NoLetter) => {}
                        Err(error) => return Err(error),
                    }
                    cursor.after = letter.id;
                }
            }
        }
    }
}
