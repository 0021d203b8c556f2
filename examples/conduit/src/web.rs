//! Errors and request bodies in the forms that the specification prescribes.

use std::collections::BTreeMap;

use phalanx::axum::extract::{FromRequest, Request};
use phalanx::axum::response::{IntoResponse, Response};
use phalanx::axum::{Json, http::StatusCode};
use serde_json::{Map, Value, json};

pub type Result<T = Json<Value>> = std::result::Result<T, Error>;

pub enum Error {
    /// A status, with the body `{"errors": {field: [message]}}`.
    Field(u16, &'static str, String),
    /// Phalanx's own problem, such as 503 during an election.
    Node(phalanx::client::Error),
}

pub fn error(status: u16, field: &'static str, message: impl ToString) -> Error {
    Error::Field(status, field, message.to_string())
}

impl<E: Into<phalanx::client::Error>> From<E> for Error {
    fn from(cause: E) -> Self {
        let cause = cause.into();
        match cause.rejection() {
            Some("no-article") => error(404, "article", "not found"),
            Some("no-comment") => error(404, "comment", "not found"),
            Some("foreign-article") => error(403, "article", "forbidden"),
            Some("foreign-comment") => error(403, "comment", "forbidden"),
            Some("value-taken") => match cause.unique() {
                Some("email") => error(409, "email", "has already been taken"),
                _ => error(409, "username", "has already been taken"),
            },
            Some(_) => error(422, "body", cause),
            None => Self::Node(cause),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        match self {
            Self::Field(status, field, message) => {
                let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_REQUEST);
                (status, Json(json!({"errors": {field: [message]}}))).into_response()
            }
            Self::Node(cause) => cause.into_response(),
        }
    }
}

/// The inner object of a body such as `{"user": {...}}`.
pub struct Form(pub Map<String, Value>);

impl<S: Send + Sync> FromRequest<S> for Form {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        let body = Json::<BTreeMap<String, Map<_, _>>>::from_request(request, state).await;
        let Json(body) = body.map_err(|e| error(e.status().as_u16(), "body", e))?;
        Ok(Self(body.into_values().next().unwrap_or_default()))
    }
}

impl Form {
    /// Reads a string of `min` to `max` characters. Returns `None` if the field is absent. `null` counts as empty.
    pub fn text(&self, field: &'static str, min: usize, max: usize) -> Result<Option<String>> {
        let text = match self.0.get(field) {
            None => return Ok(None),
            Some(Value::Null) => "",
            Some(Value::String(text)) if matches!(field, "password" | "body") => text,
            Some(Value::String(text)) => text.trim(),
            Some(_) => return Err(error(422, field, "must be a string")),
        };
        let fault = match text.chars().count() {
            _ if min > 0 && text.trim().is_empty() => "can't be blank".to_owned(),
            length if (min..=max).contains(&length) => return Ok(Some(text.to_owned())),
            _ => format!("must have {min} to {max} characters"),
        };
        Err(error(422, field, fault))
    }

    pub fn require(&self, fields: &[&'static str]) -> Result<()> {
        let missing = fields.iter().find(|field| !self.0.contains_key(**field));
        missing.map_or(Ok(()), |field| Err(error(422, field, "can't be blank")))
    }
}
