//! Articles, their lists, favorites, comments and tags.

use phalanx::axum::routing::{delete, get, post};
use phalanx::axum::{Json, Router, extract::Path, extract::Query, http::Method, http::StatusCode};
use phalanx::prelude::{Deserialize, Timestamp};
use serde_json::{Value, json};

use super::article::{Article, Command, Content};
use super::session::{App, Session};
use super::user_routes::{PROFILE, Profile};
use super::web::{Form, Result, error};

pub fn routes() -> Router<App> {
    Router::new()
        .route("/articles", get(list).post(publish))
        .route("/articles/feed", get(feed))
        .route("/articles/{slug}", get(show).put(edit).delete(remove))
        .route("/articles/{slug}/favorite", post(favorite).delete(favorite))
        .route("/articles/{slug}/comments", get(comments).post(comment))
        .route("/articles/{slug}/comments/{id}", delete(uncomment))
        .route("/tags", get(tags))
}

/// A slug ends in the article's id, so titles may repeat and links outlive a change of title.
fn id_in(slug: &str) -> Result<&str> {
    let is_id = |id: &&str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let id = slug.rsplit('-').next().filter(is_id);
    id.ok_or(error(404, "article", "not found"))
}

/// Returns the sequence number of the command's event.
async fn send(s: &Session, slug: &str, command: Command) -> Result<u64> {
    let (user, id, request) = (s.user()?, id_in(slug)?, json!(command));
    let send = s.client.send::<Article>(id, command).by(user);
    // Unlike `key`, `key_for` never mistakes one user's command for another's retry.
    Ok(send.key_for(&s.key, &request).await?.sequence_number())
}

fn content(form: &Form) -> Result<Content> {
    let tags = form.0.get("tagList").map(|list| {
        let tags = Vec::<&str>::deserialize(list).ok()?.into_iter();
        let tags = tags.map(str::trim).filter(|tag| !tag.is_empty());
        let tags: std::collections::BTreeSet<String> = tags.map(str::to_owned).collect();
        let fits = tags.len() <= 20 && tags.iter().all(|tag| tag.chars().count() <= 50);
        fits.then(|| tags.into_iter().collect())
    });
    let invalid = error(
        422,
        "tagList",
        "must be at most 20 strings of at most 50 characters each",
    );
    Ok(Content {
        title: form.text("title", 1, 200)?,
        description: form.text("description", 1, 1000)?,
        body: form.text("body", 1, 100_000)?,
        tags: tags.map(|tags| tags.ok_or(invalid)).transpose()?,
    })
}

async fn publish(s: Session, form: Form) -> Result<(StatusCode, Json<Value>)> {
    // A UUID, whose last group becomes the article's id.
    let id = s.client.new_id(s.user()?, &s.key);
    form.require(&["title", "description", "body"])?;
    let content = content(&form)?;
    send(&s, &id, Command::Publish { content }).await?;
    Ok((StatusCode::CREATED, show(s, Path(id)).await?))
}

async fn edit(s: Session, slug: Path<String>, form: Form) -> Result {
    let content = content(&form)?;
    send(&s, &slug, Command::Edit { content }).await?;
    show(s, slug).await
}

async fn remove(s: Session, slug: Path<String>) -> Result<StatusCode> {
    send(&s, &slug, Command::Delete {}).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn favorite(s: Session, method: Method, slug: Path<String>) -> Result {
    match method {
        Method::POST => send(&s, &slug, Command::Favorite {}).await?,
        _ => send(&s, &slug, Command::Unfavorite {}).await?,
    };
    show(s, slug).await
}

async fn show(s: Session, slug: Path<String>) -> Result {
    let article = articles(&s, "a.body,", "?", &[id_in(&slug)?]).await?.pop();
    let article = article.ok_or(error(404, "article", "not found"))?;
    Ok(Json(json!({"article": article})))
}

#[derive(Deserialize)]
struct Listing {
    tag: Option<String>,
    author: Option<String>,
    favorited: Option<String>,
    limit: Option<u32>,
    offset: Option<u32>,
}

async fn list(s: Session, Query(q): Query<Listing>) -> Result {
    let tagged = " and a.id in (select id from articles_tags where item = ?)";
    let written = " and a.author = (select id from users where username = ? limit 1)";
    let liked = " and a.id in (select f.article from users u cross join articles_favorites f
        where u.username = ? and f.reader = u.id)";
    let (mut from, mut values) = ("from articles a where true".to_owned(), Vec::new());
    let filters = [&q.tag, &q.author, &q.favorited];
    for (value, condition) in filters.into_iter().zip([tagged, written, liked]) {
        from.extend(value.as_ref().map(|_| condition));
        values.extend(value.as_deref());
    }
    page(&s, &q, &from, &format!("select count(*) {from}"), &values).await
}

async fn feed(s: Session, Query(q): Query<Listing>) -> Result {
    // Only an author's newest articles can be on the page, so the older ones are never read.
    let end = u64::from(q.offset.unwrap_or(0)) + u64::from(q.limit.unwrap_or(20));
    let from = format!(
        "from users_follows f cross join articles a where f.reader = ? and a.author = f.author
         and a.created >= coalesce((select created from articles where author = f.author
           order by created desc limit 1 offset {end}), (select min(created) from articles))"
    );
    let count = "select cast(coalesce(sum(w.total), 0) as bigint)
        from users_follows f cross join articles_authors w where f.reader = ? and w.id = f.author";
    page(&s, &q, &from, count, &[s.user()?]).await
}

/// `values` are bound to both `from` and `count`. Lists omit article bodies, as specified.
async fn page(s: &Session, q: &Listing, from: &str, count: &str, values: &[&str]) -> Result {
    let (limit, offset) = (q.limit.unwrap_or(20).min(100), q.offset.unwrap_or(0));
    let ids = format!("select a.id {from} {NEWEST} limit {limit} offset {offset}");
    let articles = articles(s, "", &ids, values).await?;
    let count = s.sql::<i64>(count).await?;
    let count = values.iter().fold(count, |sql, value| sql.bind(*value));
    let count = count.first().await?;
    Ok(Json(json!({"articles": articles, "articlesCount": count})))
}

const NEWEST: &str = "order by a.created desc, a.id desc";

#[derive(Deserialize)]
struct ArticleRow {
    id: String,
    title: String,
    description: String,
    body: Option<String>,
    tags: Vec<String>,
    created: Timestamp,
    updated: Timestamp,
    favorited: bool,
    likes: i64,
    #[serde(flatten)]
    author: Profile,
}

/// The articles that the statement `ids` selects. User input goes only into `values`.
async fn articles(s: &Session, body: &str, ids: &str, values: &[&str]) -> Result<Vec<Value>> {
    let me = s.user().ok();
    let sql = format!(
        "select a.id, a.title, a.description, {body} a.tags, a.created, a.updated, {PROFILE},
         exists(select 1 from articles_favorites where reader = ? and article = a.id) as favorited,
         (select count(*) from articles_favorites where article = a.id) as likes
         from articles a cross join users u where a.id in ({ids}) and u.id = a.author {NEWEST}"
    );
    let sql = s.sql(&sql).await?.bind(me).bind(me);
    let sql = values.iter().fold(sql, |sql, value| sql.bind(*value));
    Ok(sql.await?.into_iter().map(article_json).collect())
}

fn article_json(row: ArticleRow) -> Value {
    let name = format!("{} {}", row.title, row.id).to_lowercase();
    let words = name.split(|c: char| !c.is_ascii_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let mut article = json!({
        "slug": words.join("-"), "title": row.title, "description": row.description,
        "tagList": row.tags, "favorited": row.favorited, "favoritesCount": row.likes,
        "createdAt": format!("{:.3}", row.created), "updatedAt": format!("{:.3}", row.updated),
        "author": row.author.to_json(),
    });
    if let Some(body) = row.body {
        article["body"] = body.into();
    }
    article
}

async fn tags(s: Session) -> Result {
    let sql = "select item from articles_tags group by item order by count(*) desc, item limit 100";
    let sql = s.sql::<String>(sql).await?;
    Ok(Json(json!({"tags": sql.await?})))
}

async fn comment(s: Session, slug: Path<String>, form: Form) -> Result<(StatusCode, Json<Value>)> {
    form.require(&["body"])?;
    let body = form.text("body", 1, 2000)?.unwrap_or_default();
    let id = send(&s, &slug, Command::Comment { body }).await?;
    let comment = find_comments(&s, &slug, Some(id)).await?.pop();
    let comment = comment.ok_or(error(404, "comment", "not found"))?;
    Ok((StatusCode::CREATED, Json(json!({"comment": comment}))))
}

async fn uncomment(s: Session, Path((slug, id)): Path<(String, u64)>) -> Result<StatusCode> {
    send(&s, &slug, Command::DeleteComment { id }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn comments(s: Session, slug: Path<String>) -> Result {
    let comments = find_comments(&s, &slug, None).await?;
    // An unknown article is a 404, not an empty list.
    let _article = show(s, slug).await?;
    Ok(Json(json!({"comments": comments})))
}

#[derive(Deserialize)]
struct CommentRow {
    number: i64,
    body: String,
    created: Timestamp,
    #[serde(flatten)]
    author: Profile,
}

async fn find_comments(s: &Session, slug: &str, only: Option<u64>) -> Result<Vec<Value>> {
    let sql = format!(
        "select c.number, c.body, c.created, {PROFILE} from articles_comments c cross join users u
         where c.article = ? and c.number = coalesce(?, c.number) and u.id = c.author order by 1"
    );
    let sql = s.sql(&sql).await?.bind(s.user().ok()).bind(id_in(slug)?);
    let to_json = |row: CommentRow| {
        let (id, author) = (row.number, row.author.to_json());
        let at = format!("{:.3}", row.created);
        json!({"id": id, "body": row.body, "author": author, "createdAt": at, "updatedAt": at})
    };
    Ok(sql.bind(only).await?.into_iter().map(to_json).collect())
}
