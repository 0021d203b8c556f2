// A small saga with every kind of effect. The examples of the test kit include this file.

use phalanx_actors::prelude::*;

#[derive(Debug)]
pub(crate) struct Seat;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct SeatState {
    pub(crate) is_reserved: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) enum SeatCommand {
    Reserve {},
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum SeatEvent {
    Reserved {},
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum SeatRejection {
    #[error("the seat is taken")]
    Taken,
}

impl Aggregate for Seat {
    const TYPE: &'static str = "seat";
    const DESCRIPTION: &'static str = "A seat that can be reserved once.";

    type State = SeatState;
    type Command = SeatCommand;
    type Event = SeatEvent;
    type Rejection = SeatRejection;

    fn decide(
        state: &SeatState,
        _: SeatCommand,
        _: &Context<'_>,
    ) -> Result<Vec<SeatEvent>, SeatRejection> {
        if state.is_reserved {
            return Err(SeatRejection::Taken);
        }
        Ok(vec![SeatEvent::Reserved {}])
    }

    fn evolve(state: &mut SeatState, _: &SeatEvent) {
        state.is_reserved = true;
    }
}

#[derive(Debug)]
pub(crate) struct Booking;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BookingState {
    pub(crate) guest: String,
    pub(crate) problem: Option<String>,
    pub(crate) is_expired: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) enum BookingCommand {
    Book {
        seat: String,
        guest: String,
    },
    Pay {},
    Expire {},
    #[schemars(skip)]
    Fail {
        code: String,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) enum BookingEvent {
    Booked { seat: String, guest: String },
    Paid {},
    Expired {},
    Failed { code: String },
}

#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
pub(crate) enum BookingRejection {
    #[error("the booking has expired")]
    Expired,
}

impl Aggregate for Booking {
    const TYPE: &'static str = "booking";
    const DESCRIPTION: &'static str = "A booking that expires unless it is paid in 15 minutes.";

    type State = BookingState;
    type Command = BookingCommand;
    type Event = BookingEvent;
    type Rejection = BookingRejection;

    fn decide(
        state: &BookingState,
        command: BookingCommand,
        _: &Context<'_>,
    ) -> Result<Vec<BookingEvent>, BookingRejection> {
        Ok(vec![match command {
            _ if state.is_expired => return Err(BookingRejection::Expired),
            BookingCommand::Book { seat, guest } => BookingEvent::Booked { seat, guest },
            BookingCommand::Pay {} => BookingEvent::Paid {},
            BookingCommand::Expire {} => BookingEvent::Expired {},
            BookingCommand::Fail { code } => BookingEvent::Failed { code },
        }])
    }

    fn evolve(state: &mut BookingState, event: &BookingEvent) {
        match event {
            BookingEvent::Booked { guest, .. } => state.guest.clone_from(guest),
            BookingEvent::Paid {} => {}
            BookingEvent::Expired {} => state.is_expired = true,
            BookingEvent::Failed { code } => state.problem = Some(code.clone()),
        }
    }

    fn effects(state: &BookingState, event: &BookingEvent, effects: &mut Effects<'_, Self>) {
        let fail = || BookingCommand::Fail {
            code: String::new(),
        };
        match event {
            BookingEvent::Booked { seat, guest } => {
                let reserve = effects.send::<Seat>(seat, SeatCommand::Reserve {});
                reserve.rejected_with(fail(), "code");
                effects.claim("guest", guest).rejected_with(fail(), "code");
                let expiry = effects.now() + jiff::SignedDuration::from_mins(15);
                effects.timer("expiry", expiry, BookingCommand::Expire {});
            }
            BookingEvent::Paid {} => effects.cancel("expiry"),
            BookingEvent::Expired {} => effects.release("guest", &state.guest),
            BookingEvent::Failed { .. } => {}
        }
    }

    fn erase(state: &BookingState, effects: &mut Effects<'_, Self>) -> Result<(), &'static str> {
        effects.release("guest", &state.guest);
        Ok(())
    }
}

pub(crate) fn book(seat: &str, guest: &str) -> BookingCommand {
    let (seat, guest) = (seat.to_owned(), guest.to_owned());
    BookingCommand::Book { seat, guest }
}

pub(crate) fn booked(seat: &str, guest: &str) -> BookingEvent {
    let (seat, guest) = (seat.to_owned(), guest.to_owned());
    BookingEvent::Booked { seat, guest }
}
