//! The trace of the current request.

tokio::task_local! {
    /// The `traceparent` of the current request, inside an application's handler.
    pub(crate) static TRACEPARENT: Option<Box<str>>;
}

/// The value of [`TRACEPARENT`], if there is one.
pub(crate) fn current_traceparent() -> Option<Box<str>> {
    TRACEPARENT.try_with(Clone::clone).ok().flatten()
}

/// A trace id for a request that came without one.
pub(crate) fn new_trace_id() -> String {
    format!("{:032x}", rand::random::<u128>().max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn made_up_ids_have_the_form() {
        let id = new_trace_id();
        assert!(id.len() == 32 && id != new_trace_id());
    }
}
