//! Registration, login, the current user and profiles.

use phalanx::axum::routing::{get, post};
use phalanx::axum::{Json, Router, extract::Path, http::Method, http::StatusCode};
use serde_json::{Value, json};

use super::session::{App, Session};
use super::user::{Account, Changes, Command, User};
use super::web::{Form, Result, error};

pub fn routes() -> Router<App> {
    Router::new()
        .route("/users", post(register))
        .route("/users/login", post(log_in))
        .route("/user", get(current).put(update))
        .route("/profiles/{name}", get(profile))
        .route("/profiles/{name}/follow", post(follow).delete(follow))
}

async fn register(s: Session, form: Form) -> Result<(StatusCode, Json<Value>)> {
    form.require(&["username", "email", "password"])?;
    let id = s.client.new_id("visitor", &s.key);
    Ok((StatusCode::CREATED, save(&s, &id, &form, true).await?))
}

async fn update(s: Session, form: Form) -> Result {
    save(&s, s.user()?, &form, false).await
}

async fn save(s: &Session, id: &str, form: &Form, is_new: bool) -> Result {
    let changes = Changes {
        username: form.text("username", 1, 64)?,
        email: email(form)?,
        bio: form.text("bio", 0, 1000)?,
        image: form.text("image", 0, 1000)?,
        password_hash: match form.text("password", 8, 1000)? {
            Some(password) => Some(argon2(|| password_auth::generate_hash(password)).await?),
            None => None,
        },
    };
    let send = s.client.send::<User>(id, Command::Save { changes }).by(id);
    let send = match is_new {
        true => send.if_new(),
        false => send.if_exists(),
    };
    // A retry gets a new password salt, so its command differs. Tie the idempotency key to the form instead.
    send.key_for(&s.key, &form.0).await?;
    user_reply(s, id, &account(s, id).await?)
}

fn email(form: &Form) -> Result<Option<String>> {
    let is_valid = |email: &str| email.split('@').filter(|part| !part.is_empty()).count() == 2;
    match form.text("email", 1, 254)? {
        Some(email) if !is_valid(&email) => Err(error(422, "email", "is invalid")),
        email => Ok(email.map(|email| email.to_lowercase())),
    }
}

/// A hash takes a core and 19 MiB, so it runs off the async threads, and only two at a time.
async fn argon2<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    static SLOTS: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
    let slot = SLOTS.acquire().await;
    let done = tokio::task::spawn_blocking(move || (work(), slot)).await;
    Ok(done.map_err(|cause| error(500, "password", cause))?.0)
}

async fn log_in(s: Session, form: Form) -> Result {
    form.require(&["email", "password"])?;
    let (email, password) = (email(&form)?, form.text("password", 1, 1000)?);
    let email = email.unwrap_or_default();
    if let Some(id) = s.client.holder::<User>("email", &email).await? {
        // The hash is only in the state, so that no view can show it.
        let account = account(&s, &id).await?;
        let (password, hash) = (password.unwrap_or_default(), account.password_hash.clone());
        let verify = move || password_auth::verify_password(password, &hash);
        if argon2(verify).await?.is_ok() {
            return user_reply(&s, &id, &account);
        }
    }
    Err(error(401, "credentials", "invalid"))
}

async fn current(s: Session) -> Result {
    user_reply(&s, s.user()?, &account(&s, s.user()?).await?)
}

async fn account(s: &Session, id: &str) -> Result<Account> {
    Ok(s.client.state::<User>(id).justified("login").await?.account)
}

fn user_reply(s: &Session, id: &str, account: &Account) -> Result {
    Ok(Json(json!({"user": {
        "username": account.username, "email": account.email, "token": s.token_for(id)?,
        "bio": or_null(&account.bio), "image": or_null(&account.image),
    }})))
}

async fn profile(s: Session, Path(name): Path<String>) -> Result {
    Ok(Json(json!({"profile": find(&s, &name).await?.to_json()})))
}

async fn follow(s: Session, method: Method, Path(name): Path<String>) -> Result {
    let (me, user) = (s.user()?, find(&s, &name).await?.user_id);
    let command = match method {
        Method::POST => Command::Follow { user },
        _ => Command::Unfollow { user },
    };
    let send = s.client.send::<User>(me, command).by(me);
    send.key(&s.key).await?;
    profile(s, Path(name)).await
}

/// The columns of a [`Profile`] from `users u`. The parameter is the reader's id, or null.
pub const PROFILE: &str = "u.id as user_id, u.username, u.bio, u.image,
    (select count(*) from users_follows where reader = ? and author = u.id) as follows";

#[derive(serde::Deserialize)]
pub struct Profile {
    user_id: String,
    username: String,
    bio: String,
    image: String,
    follows: i64,
}

impl Profile {
    pub fn to_json(&self) -> Value {
        let (bio, image) = (or_null(&self.bio), or_null(&self.image));
        let following = self.follows > 0;
        json!({"username": self.username, "bio": bio, "image": image, "following": following})
    }
}

async fn find(s: &Session, name: &str) -> Result<Profile> {
    let sql = format!("select {PROFILE} from users u where u.username = ?");
    let sql = s.sql(&sql).await?.bind(s.user().ok()).bind(name);
    sql.first().await?.ok_or(error(404, "profile", "not found"))
}

fn or_null(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
