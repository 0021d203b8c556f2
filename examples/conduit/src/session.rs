//! Who is calling: JWTs, and the extractor that every handler takes.

use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation, decode, encode};
use phalanx::axum::{BoxError, extract::FromRequestParts, http::request::Parts};
use phalanx::client::{IdempotencyKey, Sql};
use phalanx::prelude::*;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::web::{Error, Result, error};

const TOKEN_LIFETIME_S: i64 = 7 * 24 * 3600;

/// The section `[app]` of the node's settings.
#[derive(Deserialize)]
struct AppSettings {
    jwt_secret: String,
}

#[derive(Clone)]
pub struct App {
    client: Client,
    signing_key: EncodingKey,
    verifying_key: DecodingKey,
}

impl App {
    pub fn new(client: Client) -> std::result::Result<Self, BoxError> {
        let secret = client.settings::<AppSettings>()?.jwt_secret.into_bytes();
        if secret.len() < 32 {
            return Err("app.jwt_secret must have at least 32 bytes".into());
        }
        Ok(Self {
            client,
            signing_key: EncodingKey::from_secret(&secret)?,
            verifying_key: DecodingKey::from_secret(&secret)?,
        })
    }

    fn user_in(&self, header: &[u8]) -> Option<String> {
        let token = header.strip_prefix(b"Token ")?;
        let token = decode::<Value>(token, &self.verifying_key, &Validation::default()).ok()?;
        Some(token.claims["sub"].as_str()?.to_owned())
    }
}

pub struct Session {
    pub client: Client,
    /// The header `Idempotency-Key`, if any. With it a request can be repeated safely.
    pub key: IdempotencyKey,
    /// The user's id, or what is wrong with the token.
    user: std::result::Result<String, &'static str>,
    signing_key: EncodingKey,
}

impl FromRequestParts<App> for Session {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self> {
        let header = parts.headers.get("authorization").ok_or("is missing");
        let user = header.and_then(|header| app.user_in(header.as_bytes()).ok_or("is invalid"));
        Ok(Self {
            client: app.client.clone(),
            key: IdempotencyKey::from_request_parts(parts, app).await?,
            user,
            signing_key: app.signing_key.clone(),
        })
    }
}

impl Session {
    /// The user's id, or 401.
    pub fn user(&self) -> Result<&str> {
        self.user.as_deref().map_err(|why| error(401, "token", why))
    }

    pub fn token_for(&self, user: &str) -> Result<String> {
        let claims = json!({"sub": user, "exp": Timestamp::now().as_second() + TOKEN_LIFETIME_S});
        encode(&Header::default(), &claims, &self.signing_key).map_err(|e| error(500, "token", e))
    }

    /// A query that sees every acknowledged write, on any node. RealWorld's clients send no
    /// positions; if yours do, `after(positions)` alone is cheaper.
    pub async fn sql<T: DeserializeOwned>(&self, statement: &str) -> Result<Sql<'_, T>> {
        let writes = self.client.committed().await?;
        Ok(self.client.sql(statement).after(writes))
    }
}
