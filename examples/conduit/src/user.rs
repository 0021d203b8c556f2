//! A user, whose username and e-mail address are unique.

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
    /// Removes an author from the feed.
    Unfollow { user: String },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Event {
    Saved { account: Account },
    Followed { user: String },
    Unfollowed { user: String },
    // The remaining events are no longer written, but older data directories contain them.
    ChangeRequested { account: Account },
    UsernameClaimed {},
    UsernameTaken {},
    EmailTaken {},
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    /// Raised by Phalanx, not by `decide`.
    #[error("the {unique} is taken")]
    ValueTaken { unique: String },
}

fn if_set(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

impl Aggregate for User {
    const TYPE: &'static str = "user";
    const DESCRIPTION: &'static str = "An account with a unique username and e-mail address.";
    const UNIQUE: &'static [Unique<State>] = &[
        Unique::one("username", |it, _| {
            if_set(it.account.username.to_lowercase())
        }),
        Unique::one("email", |it, _| if_set(it.account.email.clone())),
    ];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(state: &State, command: Command, _: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        let old = state.account.clone();
        Ok(vec![match command {
            Command::Save { changes } => Event::Saved {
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
        }])
    }

    fn evolve(state: &mut State, event: &Event) {
        if let Event::Saved { account } = event {
            state.account = account.clone();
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
