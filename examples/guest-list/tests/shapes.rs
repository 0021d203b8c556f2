// Fails when an edit of an event type would change what stored events mean.

use phalanx_actors::prelude::*;

use guest_list::GuestList;

/// New shapes are added to the file: commit it. Add a line for each aggregate.
#[test]
fn stored_events_stay_readable() {
    testkit::shapes::<GuestList>("tests/shapes/guest_list.json");
}
