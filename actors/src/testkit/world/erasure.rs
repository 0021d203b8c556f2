//! Erases aggregates of a [`World`].

use super::{Pending, World, not_added, stream_of};
use crate::api::aggregate::Aggregate;
use crate::api::names::StreamName;
use crate::format::erasure::{NOT_FOUND_CODE, REFUSED_CODE};

impl World {
    /// Erases an aggregate, cancels its timers, and delivers all resulting effects and due timers. A repeat does
    /// nothing. The aggregate then has the default state and no events, and effects for it are rejected as
    /// `aggregate-erased`.
    ///
    /// ```
    /// # mod booking { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/integration/booking.rs")); }
    /// # use {booking::*, phalanx_actors::prelude::*};
    /// let mut world = testkit::world().aggregate::<Booking>().aggregate::<Seat>();
    /// world.send::<Booking>("b-1", book("12a", "ada"))?;
    /// assert_eq!(world.erase::<Booking>("b-1"), Ok(()));
    /// assert!(world.is_erased::<Booking>("b-1"));
    /// # Ok::<(), BookingRejection>(())
    /// ```
    ///
    /// # Errors
    /// The refusal of [`Aggregate::erase`].
    ///
    /// # Panics
    /// As [`send`](Self::send) does, and when the aggregate has no events.
    #[track_caller]
    pub fn erase<A: Aggregate>(&mut self, id: &str) -> Result<(), &'static str> {
        let stream = stream_of(A::TYPE, id);
        let Some(result) = self.try_erase(&stream, None) else {
            panic!("{stream} has no events, so there is nothing to erase")
        };
        self.run_until(self.now);
        result
    }

    /// Whether an aggregate has been erased: directly, by another aggregate's effect, or by its own timer.
    ///
    /// # Panics
    /// When the id is invalid.
    #[must_use]
    #[track_caller]
    pub fn is_erased<A: Aggregate>(&self, id: &str) -> bool {
        self.erased.contains(&stream_of(A::TYPE, id))
    }

    /// Delivers an erase effect. Returns a rejection code if the target refuses or has no events.
    #[track_caller]
    pub(super) fn deliver_erasure(&mut self, to: &StreamName, cause: &Pending) -> Option<String> {
        match self.try_erase(to, Some(cause)) {
            Some(Ok(())) => None,
            Some(Err(_)) => Some(REFUSED_CODE.to_owned()),
            None => Some(NOT_FOUND_CODE.to_owned()),
        }
    }

    #[track_caller]
    pub(super) fn assert_not_erased(&self, stream: &StreamName) {
        assert!(!self.erased.contains(stream), "{stream} is erased");
    }

    /// Erases an aggregate unless it refuses. Returns `None` if the aggregate has no events.
    #[track_caller]
    fn try_erase(
        &mut self,
        stream: &StreamName,
        cause: Option<&Pending>,
    ) -> Option<Result<(), &'static str>> {
        if self.erased.contains(stream) {
            return Some(Ok(()));
        }
        let metadata = self.metadata_of(cause);
        let Some(instances) = self.types.get_mut(stream.aggregate_type()) else {
            not_added(stream.aggregate_type())
        };
        let erased = instances.erase(stream.id(), self.now, metadata)?;
        Some(erased.map(|actions| {
            self.erased.insert(stream.clone());
            self.timers.retain(|_, timer| timer.source != *stream);
            self.schedule(stream, actions, cause);
        }))
    }
}
