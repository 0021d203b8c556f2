//! The domain: a guest list, and two views of all lists.

#[cfg(feature = "server")]
mod app;

// Besides the traits, this imports `jiff` and `schemars`; `#[derive(JsonSchema)]` needs the latter.
use phalanx_actors::prelude::*;

#[cfg(feature = "server")]
pub use self::app::app;

/// The guest list of one evening.
#[derive(Debug)]
pub struct GuestList;

/// The state of a list. `Default` is the state before the first event.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct GuestListState {
    /// How many guests fit in.
    pub places: u32,
    /// Who is invited, in the order of the invitations.
    pub guests: Vec<String>,
    /// Who has come in.
    pub inside: Vec<String>,
    /// Whether the door is closed.
    pub is_closed: bool,
}

/// Commands have imperative names and named fields.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum GuestListCommand {
    /// Opens the list with the given number of places.
    OpenList {
        // The node enforces this: a violation is a 400, as is an unknown field.
        #[schemars(range(min = 1, max = 1000))]
        places: u32,
    },
    /// Puts a guest on the list; inviting a guest again changes nothing.
    InviteGuest {
        #[schemars(length(min = 1, max = 200))]
        name: String,
    },
    /// Lets an invited guest in.
    AdmitGuest {
        name: String,
        entrance: Option<String>,
    },
    /// Closes the door in so many seconds.
    MakeLastCall { seconds: u32 },
    /// Only the timer sends this: HTTP does not accept a command without a schema.
    #[schemars(skip)]
    CloseDoor {},
}

/// Events have past-tense names, and are stored permanently.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum GuestListEvent {
    /// The list was opened.
    ListOpened { places: u32 },
    /// A guest was invited.
    GuestInvited { name: String },
    /// A guest came in.
    GuestAdmitted { name: String, entrance: String },
    /// The door will close in so many seconds.
    LastCallMade { seconds: u32 },
    /// Nobody else comes in.
    DoorClosed {},
}

/// Why a command is rejected. The text becomes the problem's `detail`, the name its `rejection`.
#[derive(Debug, PartialEq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum GuestListRejection {
    /// There is no list yet.
    #[error("the list is not open yet")]
    ListNotOpen,
    /// The list has already been opened.
    #[error("the list is open already")]
    ListAlreadyOpen,
    /// Nobody else fits in.
    #[error("all {places} places are taken")]
    HouseFull { places: u32 },
    /// The name is not on the list.
    #[error("this guest is not invited")]
    NotInvited,
    /// Somebody came in under that name.
    #[error("this guest is inside already")]
    AlreadyInside,
    /// It is too late.
    #[error("the door is closed")]
    DoorClosed,
}

/// `GuestAdmitted` as it was stored while there was one entrance.
#[derive(Serialize, Deserialize)]
struct GuestAdmittedV1 {
    name: String,
}

impl Aggregate for GuestList {
    const TYPE: &'static str = "guest_list";
    const DESCRIPTION: &'static str = "The guest list of one evening, with limited places.";

    type State = GuestListState;
    type Command = GuestListCommand;
    type Event = GuestListEvent;
    type Rejection = GuestListRejection;

    fn upcasters() -> Upcasters<GuestListEvent> {
        Upcasters::default().event(
            "GuestAdmitted",
            evolution::first::<GuestAdmittedV1>().now(|old| GuestListEvent::GuestAdmitted {
                name: old.name,
                entrance: "front".into(),
            }),
        )
    }

    fn decide(
        state: &GuestListState,
        command: GuestListCommand,
        context: &Context<'_>,
    ) -> Result<Vec<GuestListEvent>, GuestListRejection> {
        let exists = context.sequence_number > 0;
        match command {
            GuestListCommand::OpenList { .. } if exists => Err(GuestListRejection::ListAlreadyOpen),
            GuestListCommand::OpenList { places } => {
                Ok(vec![GuestListEvent::ListOpened { places }])
            }
            GuestListCommand::InviteGuest { .. } if !exists => Err(GuestListRejection::ListNotOpen),
            GuestListCommand::InviteGuest { name } if state.guests.contains(&name) => Ok(vec![]),
            GuestListCommand::InviteGuest { .. } if state.guests.len() >= state.places as usize => {
                Err(GuestListRejection::HouseFull {
                    places: state.places,
                })
            }
            GuestListCommand::InviteGuest { name } => {
                Ok(vec![GuestListEvent::GuestInvited { name }])
            }
            GuestListCommand::MakeLastCall { .. } if !exists => {
                Err(GuestListRejection::ListNotOpen)
            }
            _ if state.is_closed => Err(GuestListRejection::DoorClosed),
            GuestListCommand::MakeLastCall { seconds } => {
                Ok(vec![GuestListEvent::LastCallMade { seconds }])
            }
            GuestListCommand::CloseDoor {} => Ok(vec![GuestListEvent::DoorClosed {}]),
            GuestListCommand::AdmitGuest { name, entrance } => {
                if !state.guests.contains(&name) {
                    return Err(GuestListRejection::NotInvited);
                }
                if state.inside.contains(&name) {
                    return Err(GuestListRejection::AlreadyInside);
                }
                let entrance = entrance.unwrap_or_else(|| "front".into());
                Ok(vec![GuestListEvent::GuestAdmitted { name, entrance }])
            }
        }
    }

    fn evolve(state: &mut GuestListState, event: &GuestListEvent) {
        match event {
            GuestListEvent::ListOpened { places } => state.places = *places,
            GuestListEvent::GuestInvited { name } => state.guests.push(name.clone()),
            GuestListEvent::GuestAdmitted { name, .. } => state.inside.push(name.clone()),
            GuestListEvent::LastCallMade { .. } => {}
            GuestListEvent::DoorClosed {} => state.is_closed = true,
        }
    }

    fn effects(_: &GuestListState, event: &GuestListEvent, effects: &mut Effects<'_, Self>) {
        if let GuestListEvent::LastCallMade { seconds } = event {
            let due = effects.now() + std::time::Duration::from_secs(u64::from(*seconds));
            effects.timer("door", due, GuestListCommand::CloseDoor {});
        }
    }

    /// The reasons that a client may give for reading the current state, each with a rate limit.
    fn justifications() -> Vec<Justification> {
        vec![Justification {
            name: "door",
            description: "Somebody stands at the door and wants to come in.",
            rate_limit_per_second: 50,
        }]
    }

    fn views() -> Vec<&'static str> {
        vec!["lists", "guests"]
    }
}

/// A read model with one row per list, whose columns are the state's fields.
#[derive(Debug)]
pub struct Lists;

impl Projection for Lists {
    const NAME: &'static str = "lists";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every list, with its places and guests.";

    fn tables() -> Vec<Table> {
        let table = Table::new("lists", "id").text("id");
        vec![table.integer("places").list("guests")]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().of_state::<GuestList>()
    }
}

/// A read model across all lists: one row per guest.
#[derive(Debug)]
pub struct Guests;

impl Projection for Guests {
    const NAME: &'static str = "guests";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every guest, with the number of lists they are on.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new("guests", "name")
                .text("name")
                .integer("lists")
                .time("invited_last")
                .index(["lists"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<GuestList>(|event, meta, rows| {
            let GuestListEvent::GuestInvited { name } = event else {
                return Ok(());
            };
            // The row must not depend on the order in which different shards' events arrive.
            let (lists, last) = match rows.get("guests", name)? {
                Some(row) => (row.integer("lists")?, row.time("invited_last")?),
                None => (0, meta.time),
            };
            let row = Row::default()
                .with("name", name)
                .with("lists", lists + 1)
                .with("invited_last", last.max(meta.time));
            rows.put("guests", row)
        })
    }
}

/// One row per list.
#[derive(Debug)]
pub struct Evenings;

impl Projection for Evenings {
    const NAME: &'static str = "evenings";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "How many guests each evening expects, and has.";

    fn tables() -> Vec<Table> {
        vec![
            Table::new("evenings", "id")
                .text("id")
                .integer("invited")
                .integer("inside")
                .index(["inside"]),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().of_state_as::<GuestList>(|state, _meta| {
            let count = |names: &[String]| i64::try_from(names.len()).unwrap_or(i64::MAX);
            let row = Row::default().with("invited", count(&state.guests));
            Some(row.with("inside", count(&state.inside)))
        })
    }
}

/// What other systems hear of.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
pub enum InvitationEvent {
    /// A guest was invited to an evening.
    #[serde(rename = "guest.invited")]
    Invited { evening: String, name: String },
}

/// The invitations of all lists.
#[derive(Debug)]
pub struct Invitations;

impl Publication for Invitations {
    const NAME: &'static str = "invitations";
    const VERSION: u16 = 1;
    const DESCRIPTION: &'static str = "Who is invited to what.";

    type Event = InvitationEvent;

    fn mappings() -> Mappings<InvitationEvent> {
        Mappings::default().on::<GuestList>(|event, meta| match event {
            GuestListEvent::GuestInvited { name } => Some(InvitationEvent::Invited {
                evening: meta.aggregate_id.to_owned(),
                name: name.clone(),
            }),
            _ => None,
        })
    }
}
