//! The read models. No row copies a fact from another aggregate, so the order of different
//! aggregates' events does not matter. The routes join the tables with SQL, in which the table
//! `follows` of the projection `users` is `users_follows`.

use phalanx::prelude::*;

use super::article::{Article, Content, Event};
use super::user::{self, User};

#[derive(Debug)]
pub struct Users;

impl Projection for Users {
    const NAME: &'static str = "users";
    const VERSION: u32 = 2;
    const DESCRIPTION: &'static str = "Every user, without the password hash.";

    fn tables() -> Vec<Table> {
        let users = table("users").text("username").text("email").text("bio");
        let users = users.text("image").index(["username"]);
        let follows = table("follows").text("reader").text("author");
        vec![users, follows.index(["reader", "author"])]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<User>(on_user)
    }
}

fn on_user(event: &user::Event, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let id = meta.aggregate_id;
    match event {
        user::Event::Saved { account } => {
            let row = row(id).with("username", &account.username);
            let row = row.with("email", &account.email).with("bio", &account.bio);
            rows.put("users", row.with("image", &account.image))
        }
        user::Event::Followed { user } => {
            let row = row(&format!("{id}/{user}")).with("reader", id);
            rows.put("follows", row.with("author", user))
        }
        user::Event::Unfollowed { user } => rows.delete("follows", format!("{id}/{user}")),
        _ => Ok(()),
    }
}

#[derive(Debug)]
pub struct Articles;

impl Projection for Articles {
    const NAME: &'static str = "articles";
    const VERSION: u32 = 1;
    const DESCRIPTION: &'static str = "Every article.";

    fn tables() -> Vec<Table> {
        let articles = table("articles").text("author").text("title").list("tags");
        let articles = articles.text("description").text("body").time("updated");
        let articles = articles.time("created").index(["created"]);
        let favorites = table("favorites").text("article").text("reader");
        let comments = table("comments").text("article").integer("number");
        let comments = comments.text("author").text("body").time("created");
        vec![
            articles.index(["author", "created"]),
            favorites.index(["article"]).index(["reader", "article"]),
            comments.index(["article", "number"]),
            table("authors").integer("total"),
        ]
    }

    fn subscriptions() -> Subscriptions {
        Subscriptions::default().on::<Article>(on_article)
    }
}

fn on_article(event: &Event, meta: &EventMeta<'_>, rows: &mut Rows<'_>) -> Handled {
    let id = meta.aggregate_id;
    let part = |key: &dyn std::fmt::Display| row(&format!("{id}/{key}")).with("article", id);
    match event {
        Event::Published { user, content } => {
            let row = row(id).with("author", user).with("created", meta.time);
            let row = row.with("tags", Vec::<String>::new());
            rows.put("articles", with(content, row).with("updated", meta.time))?;
            count(rows, user, 1)
        }
        Event::Edited { content } => {
            let row = rows.get("articles", id)?.unwrap_or_default();
            rows.put("articles", with(content, row).with("updated", meta.time))
        }
        // The article's favorites are not deleted, because there may be more than `delete_where` allows.
        Event::Deleted { user } => {
            rows.delete("articles", id)?;
            rows.delete_where("comments", "article", id)?;
            count(rows, user, -1)
        }
        Event::Favorited { user } => rows.put("favorites", part(user).with("reader", user)),
        Event::Unfavorited { user } => rows.delete("favorites", format!("{id}/{user}")),
        Event::Commented { id: n, user, body } => {
            let row = part(n).with("number", n.cast_signed());
            let row = row.with("author", user).with("body", body);
            rows.put("comments", row.with("created", meta.time))
        }
        Event::CommentDeleted { id: n } => rows.delete("comments", format!("{id}/{n}")),
    }
}

/// Copies the fields that are set in `content` into the row.
fn with(content: &Content, mut row: Row) -> Row {
    let texts = [&content.title, &content.description, &content.body];
    for (column, text) in ["title", "description", "body"].into_iter().zip(texts) {
        text.iter().for_each(|text| row.set(column, text));
    }
    content.tags.iter().for_each(|tags| row.set("tags", tags));
    row
}

/// Keeps each author's number of articles, so that a feed need not count them.
fn count(rows: &mut Rows<'_>, author: &str, change: i64) -> Handled {
    let old = rows.get("authors", author)?;
    let old = old.map_or(Ok(0), |row| row.integer("total"))?;
    rows.put("authors", row(author).with("total", old + change))
}

fn table(name: &'static str) -> Table {
    Table::new(name, "id").text("id")
}

fn row(id: &str) -> Row {
    Row::default().with("id", id)
}
