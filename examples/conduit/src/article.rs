//! An article with its comments and favorites. The acting user is the command's principal.

use std::collections::BTreeMap;

use phalanx::prelude::*;

/// Comments are limited because the API does not paginate them.
const MAX_COMMENTS: usize = 1000;

#[derive(Debug)]
pub struct Article;

/// Only what `decide` needs: the texts are in the events and the views.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    /// `None` before it is published and after it is deleted.
    author: Option<String>,
    comment_authors: BTreeMap<u64, String>,
}

/// A new article sets every field. An edit sets only the fields that change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Content {
    pub title: Option<String>,
    pub description: Option<String>,
    pub body: Option<String>,
    pub tags: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub enum Command {
    Publish { content: Content },
    Edit { content: Content },
    Delete {},
    Favorite {},
    Unfavorite {},
    Comment { body: String },
    DeleteComment { id: u64 },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub enum Event {
    Published { user: String, content: Content },
    Edited { content: Content },
    Deleted { user: String },
    Favorited { user: String },
    Unfavorited { user: String },
    Commented { id: u64, user: String, body: String },
    CommentDeleted { id: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum Rejection {
    #[error("there is no such article")]
    NoArticle,
    #[error("there is no such comment")]
    NoComment,
    #[error("the article is another user's")]
    ForeignArticle,
    #[error("the comment is another user's")]
    ForeignComment,
    #[error("the article has {MAX_COMMENTS} comments")]
    TooManyComments,
}

impl Aggregate for Article {
    const TYPE: &'static str = "article";
    const DESCRIPTION: &'static str = "An article, which only its author may change.";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Rejection = Rejection;

    fn decide(state: &State, command: Command, cx: &Context<'_>) -> Result<Vec<Event>, Rejection> {
        let user = cx.principal.unwrap_or_default().to_owned();
        let is_author = state.author.as_ref() == Some(&user);
        let is_full = state.comment_authors.len() >= MAX_COMMENTS;
        // A comment's id is the sequence number of its event.
        let id = cx.sequence_number + 1;
        Ok(vec![match command {
            Command::Publish { content } if id == 1 => Event::Published { user, content },
            _ if state.author.is_none() => return Err(Rejection::NoArticle),
            Command::Edit { content } if is_author => Event::Edited { content },
            Command::Delete {} if is_author => Event::Deleted { user },
            Command::Favorite {} => Event::Favorited { user },
            Command::Unfavorite {} => Event::Unfavorited { user },
            Command::Comment { .. } if is_full => return Err(Rejection::TooManyComments),
            Command::Comment { body } => Event::Commented { id, user, body },
            Command::DeleteComment { id } => match state.comment_authors.get(&id) {
                Some(author) if *author == user => Event::CommentDeleted { id },
                Some(_) => return Err(Rejection::ForeignComment),
                None => return Err(Rejection::NoComment),
            },
            _ => return Err(Rejection::ForeignArticle),
        }])
    }

    fn evolve(state: &mut State, event: &Event) {
        let comments = &mut state.comment_authors;
        match event {
            Event::Published { user, .. } => state.author = Some(user.clone()),
            Event::Deleted { .. } => *state = State::default(),
            Event::Commented { id, user, .. } => drop(comments.insert(*id, user.clone())),
            Event::CommentDeleted { id } => drop(comments.remove(id)),
            Event::Edited { .. } | Event::Favorited { .. } | Event::Unfavorited { .. } => {}
        }
    }
}
