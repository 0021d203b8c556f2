//! The declared justifications for fresh reads, and their rate limits.
//!
//! Limits are per node. The justification `after-write` has no limit, because a client that has just changed an
//! aggregate may always see the result. With `[auth]`, one principal cannot exhaust a limit and starve the others.

use std::time::Duration;

use metrics::Counter;
use phalanx_actors::Justification;
use phalanx_actors::runtime::types::{TypeDescription, TypeRegistry};
use phalanx_auth::Caller;
use phalanx_auth::usage::SharedRate;
use phalanx_base::util::rate_limit::now_ns;
use serde_json::{Value, json};

use crate::metrics::fresh_reads;
use crate::response::code::Code;
use crate::response::problem::Problem;

/// The justification of a read with `after=`.
pub(crate) const AFTER_WRITE: &str = "after-write";

/// The justifications of all aggregate types.
#[derive(Debug)]
pub(crate) struct Justifications(Vec<TypeJustifications>);

#[derive(Debug)]
pub(crate) struct TypeJustifications {
    aggregate_type: &'static str,
    after_write: Counter,
    declared: Vec<Declared>,
    /// The declared justifications, as listed in the `justifications` field of error responses.
    listed: Value,
    views: Value,
}

#[derive(Debug)]
struct Declared {
    declared: Justification,
    used: Counter,
    limit: SharedRate,
}

impl Justifications {
    pub(crate) fn new(types: &TypeRegistry) -> Self {
        Self(types.iter().map(TypeJustifications::new).collect())
    }

    pub(crate) fn of(&self, aggregate_type: &str) -> Option<&TypeJustifications> {
        self.0.iter().find(|t| t.aggregate_type == aggregate_type)
    }
}

impl TypeJustifications {
    fn new(description: &TypeDescription) -> Self {
        let reason = |declared: &Justification| Declared {
            declared: *declared,
            used: fresh_reads(description.name, declared.name),
            limit: SharedRate::default(),
        };
        Self {
            aggregate_type: description.name,
            after_write: fresh_reads(description.name, AFTER_WRITE),
            declared: description.justifications.iter().map(reason).collect(),
            listed: json!(description.justifications),
            views: json!(description.views),
        }
    }

    /// Counts a read that follows a write.
    pub(crate) fn admit_after_write(&self) {
        self.after_write.increment(1);
    }

    /// Admits a fresh read under the justification `name`.
    ///
    /// # Errors
    /// 428 if `name` is `None`, 403 if the type declares no such justification, and 429 if the justification is
    /// over its rate limit or turned off.
    pub(crate) fn admit(&self, name: Option<&str>, caller: Option<&Caller>) -> Result<(), Problem> {
        let Some(name) = name else {
            return Err(self.list(Problem::new(
                Code::JustificationRequired,
                "this read needs a justification: send `after=` with the position of a command reply, \
                 name a declared reason in Phalanx-Justification, or query a read model",
            )));
        };
        let reason = self.declared.iter().find(|r| r.declared.name == name);
        let Some(reason) = reason else {
            return Err(self.list(Problem::new(
                Code::JustificationUnknown,
                format!("{} declares no such justification", self.aggregate_type),
            )));
        };
        let rate = reason.declared.rate_limit_per_second;
        if rate == 0 {
            let detail = format!("the justification `{}` is turned off", reason.declared.name);
            return Err(Problem::new(Code::RateLimited, detail)
                .retryable(false)
                .retry_after(Some(Duration::from_secs(60))));
        }
        let holder = caller.map(Caller::holder);
        reason.limit.take(rate, holder, now_ns()).map_err(|wait| {
            let shared = holder.map_or("", |_| ", some of which are reserved for other callers");
            let detail = format!(
                "the justification `{}` allows {rate} reads per second on this node{shared}",
                reason.declared.name
            );
            Problem::new(Code::RateLimited, detail).retry_after(Some(wait))
        })?;
        reason.used.increment(1);
        Ok(())
    }

    fn list(&self, problem: Problem) -> Problem {
        problem
            .with("justifications", self.listed.clone())
            .with("views", self.views.clone())
    }
}
