// The domain rules, tested without a node.

use phalanx_actors::prelude::*;
use testkit::{given, projecting};

use guest_list::*;

fn invited(name: &str) -> GuestListEvent {
    GuestListEvent::GuestInvited { name: name.into() }
}

fn invite(name: &str) -> GuestListCommand {
    GuestListCommand::InviteGuest { name: name.into() }
}

#[test]
fn a_guest_is_invited_once() {
    given::<GuestList>([GuestListEvent::ListOpened { places: 2 }])
        .when(invite("ada"))
        .then([invited("ada")])
        .when(invite("ada"))
        .then([]);
}

#[test]
fn a_full_house_takes_nobody_else() {
    given::<GuestList>([GuestListEvent::ListOpened { places: 1 }, invited("ada")])
        .when(invite("grace"))
        .then_rejected(GuestListRejection::HouseFull { places: 1 });
}

#[test]
fn nobody_is_invited_to_a_list_that_is_not_open() {
    given::<GuestList>([])
        .when(invite("ada"))
        .then_rejected(GuestListRejection::ListNotOpen);
}

#[test]
fn a_list_has_at_most_a_thousand_places() {
    let refused = testkit::command::<GuestList>("OpenList", r#"{"places": 5000}"#);
    assert_eq!(refused.unwrap_err().pointer.as_deref(), Some("/places"));
}

#[test]
fn a_guest_of_two_lists_is_one_row() {
    projecting::<Guests>()
        .given::<GuestList>("friday", [invited("ada"), invited("grace")])
        .when::<GuestList>("saturday", invited("ada"))
        .then_same_in_any_order()
        .then(
            "guests",
            [("ada", 2), ("grace", 1)].map(|(name, lists)| {
                Row::default()
                    .with("name", name)
                    .with("lists", lists)
                    .with("invited_last", Timestamp::UNIX_EPOCH)
            }),
        );
}

fn admit(name: &str) -> GuestListCommand {
    GuestListCommand::AdmitGuest {
        name: name.into(),
        entrance: None,
    }
}

fn admitted(name: &str) -> GuestListEvent {
    GuestListEvent::GuestAdmitted {
        name: name.into(),
        entrance: "front".into(),
    }
}

#[test]
fn only_invited_guests_come_in_and_only_once() {
    given::<GuestList>([GuestListEvent::ListOpened { places: 2 }, invited("ada")])
        .when(admit("grace"))
        .then_rejected(GuestListRejection::NotInvited)
        .when(admit("ada"))
        .then([admitted("ada")])
        .when(admit("ada"))
        .then_rejected(GuestListRejection::AlreadyInside);
}

#[test]
fn the_door_closes_after_the_last_call() {
    let mut world = testkit::world().aggregate::<GuestList>();
    for command in [
        GuestListCommand::OpenList { places: 2 },
        invite("ada"),
        invite("grace"),
        GuestListCommand::MakeLastCall { seconds: 600 },
    ] {
        world.send::<GuestList>("friday", command).unwrap();
    }

    world.advance(std::time::Duration::from_secs(599));
    assert!(world.send::<GuestList>("friday", admit("ada")).is_ok());
    world.advance(std::time::Duration::from_secs(1));
    let late = world.send::<GuestList>("friday", admit("grace"));
    assert_eq!(late, Err(GuestListRejection::DoorClosed));
}
