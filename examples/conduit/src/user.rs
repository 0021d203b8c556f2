//! A user. Registering and changing the account are one saga: claim the username, claim the
//! e-mail address, and then release whichever values are no longer needed.

use phalanx::prelude::*;

#[derive(Debug)]
pub struct User;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    pub username: String,
    /// In lower case.
    pub email: String,
    pub password_hash: String,
    pub bio: String,
    pub image: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub account: Account,
    /// The requested account while `is_changing`; afterwards the replaced or refused one.
    other: Account,
    is_changing: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Changes {
    pub username: Option<String>,
    pub email: Option<String>,
    pub password_hash: Option<String>,
    pub bio: Option<String>,
    pub image: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum Command {
    /// Registers the user, or sets the fields that are given.
    Save { changes: Changes },
    /// Adds an author to the feed.
    Follow { user: String },
    /// Removes one.
    Unfollow { user: String },
    /// The answer to a claim. Without a schema, `/v1` does not accept it.
    #[schemars(skip)]
    Record { event: Event },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Event {
    ChangeRequested { account: Account },
    UsernameClaimed {},
    UsernameTaken {},
    EmailTaken {},
    Saved { account: Account },
    Followed { user: String },
    Unfollowed { user: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    #[error("another change of the account is under way")]
    ChangeUnderWay,
}

impl Aggregate for User {
    const TYPE: &'static str = "user";
    const DESCRIPTION: &'static str = "An account with a unique username and e-mail address.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(state: &State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        let old = state.account.clone();
        Ok(vec![match command {
            Command::Save { .. } if state.is_changing => return Err(Rejection::ChangeUnderWay),
            Command::Save { changes } => Event::ChangeRequested {
                account: Account {
                    username: changes.username.unwrap_or(old.username),
                    email: changes.email.unwrap_or(old.email),
                    password_hash: changes.password_hash.unwrap_or(old.password_hash),
                    bio: changes.bio.unwrap_or(old.bio),
                    image: changes.image.unwrap_or(old.image),
                },
            },
            Command::Follow { user } => Event::Followed { user },
            Command::Unfollow { user } => Event::Unfollowed { user },
            Command::Record { event } => event,
        }])
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::ChangeRequested { account } => {
                state.other = account.clone();
                state.is_changing = true;
            }
            Event::Saved { account } => {
                state.other = std::mem::replace(&mut state.account, account.clone());
                state.is_changing = false;
            }
            Event::UsernameTaken {} | Event::EmailTaken {} => state.is_changing = false,
            Event::UsernameClaimed {} | Event::Followed { .. } | Event::Unfollowed { .. } => {}
        }
    }

    fn effects(state: &State, event: &Event, effects: &mut Effects<'_, Self>) {
        let record = |event| Command::Record { event };
        let (account, kept) = (state.other.clone(), &state.account);
        let (name, email) = (account.username.to_lowercase(), account.email.clone());
        match event {
            Event::ChangeRequested { .. } => {
                let claim = effects.claim("username", &name);
                let claim = claim.done(record(Event::UsernameClaimed {}));
                claim.rejected(record(Event::UsernameTaken {}));
            }
            Event::UsernameClaimed {} => {
                let claim = effects.claim("email", &email);
                let claim = claim.done(record(Event::Saved { account }));
                claim.rejected(record(Event::EmailTaken {}));
            }
            // A first registration replaces nothing.
            Event::Saved { .. } | Event::EmailTaken {} if account != Account::default() => {
                if name != kept.username.to_lowercase() {
                    effects.release("username", &name);
                }
                if email != kept.email {
                    effects.release("email", &email);
                }
            }
            _ => {}
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![Justification {
            name: "login",
            description: "A user logs in or opens the application.",
            rate_limit_per_second: 1000,
        }]
    }
}
