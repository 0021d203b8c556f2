//! The axum extractors of our handlers. Each rejects a request with a problem.

use std::sync::Arc;

use axum::extract::{FromRequest, FromRequestParts, Request};
use bytes::Bytes;
use http::request::Parts;
use phalanx_actors::format::variant;
use phalanx_actors::names::StreamName;
use serde::de::DeserializeOwned;

use super::app::App;
use super::segments;
use crate::request::connection_state::ConnectionState;
use crate::request::{headers, query};
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::Rules;

/// Extracts the node's shared state: `State(app): AppState`.
pub(crate) type AppState = axum::extract::State<Arc<App>>;
/// Extracts the state of the request's connection: `Extension(connection): Connection`.
pub(crate) type Connection = axum::Extension<Arc<ConnectionState>>;

/// The path parameters, still percent-encoded. axum's `Path` would answer invalid UTF-8 with its own error format.
#[derive(Debug)]
pub(crate) struct Segments<const N: usize>(pub(crate) [String; N]);

impl<S: Sync, const N: usize> FromRequestParts<S> for Segments<N> {
    type Rejection = Box<Problem>;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self(parameters(parts)?.map(str::to_owned)))
    }
}

/// The aggregate that `{type}` and `{id}` name.
#[derive(Debug)]
pub(crate) struct AggregatePath(pub(crate) StreamName);

impl FromRequestParts<Arc<App>> for AggregatePath {
    type Rejection = Box<Problem>;

    async fn from_request_parts(
        parts: &mut Parts,
        app: &Arc<App>,
    ) -> Result<Self, Self::Rejection> {
        let [aggregate_type, id] = parameters(parts)?;
        Ok(Self(segments::stream(app, aggregate_type, id)?))
    }
}

/// The registered aggregate type that `{type}` names.
#[derive(Debug)]
pub(crate) struct TypePath(pub(crate) &'static str);

impl FromRequestParts<Arc<App>> for TypePath {
    type Rejection = Box<Problem>;

    async fn from_request_parts(
        parts: &mut Parts,
        app: &Arc<App>,
    ) -> Result<Self, Self::Rejection> {
        let [name] = parameters(parts)?;
        Ok(Self(segments::type_name(app, name)?))
    }
}

/// The path parameters, still percent-encoded, as in [`Segments`]. For use inside other extractors.
pub(super) fn parameters<const N: usize>(parts: &Parts) -> Result<[&str; N], Problem> {
    let rules = parts.extensions.get::<Rules>();
    let rules = rules.ok_or_else(|| {
        Problem::new(
            Code::Internal,
            "the request reached its handler without passing screening",
        )
    })?;
    Ok(rules.parameters(parts.uri.path()))
}

/// Refuses every query parameter.
#[derive(Debug)]
pub(crate) struct NoQuery;

impl<S: Sync> FromRequestParts<S> for NoQuery {
    type Rejection = Box<Problem>;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let [] = query::parse(parts.uri.query(), [])?;
        Ok(Self)
    }
}

/// An unparsed JSON body. The middleware has already read it within its limits.
#[derive(Debug)]
pub(crate) struct JsonText(pub(crate) Bytes);

impl<S: Sync> FromRequest<S> for JsonText {
    type Rejection = Box<Problem>;

    async fn from_request(request: Request, _: &S) -> Result<Self, Self::Rejection> {
        headers::check_media_type(request.headers())?;
        let bytes = axum::body::to_bytes(request.into_body(), usize::MAX).await;
        Ok(Self(bytes.map_err(|error| {
            Problem::new(Code::Internal, error.to_string())
        })?))
    }
}

/// A type that [`JsonBody`] can read.
pub(crate) trait RequestBody: DeserializeOwned {
    /// The expected shape, for the error message.
    const EXPECTED: &'static str;
}

/// A body that is a JSON object.
#[derive(Debug)]
pub(crate) struct JsonBody<T>(pub(crate) T);

impl<S: Sync, T: RequestBody> FromRequest<S> for JsonBody<T> {
    type Rejection = Box<Problem>;

    async fn from_request(request: Request, state: &S) -> Result<Self, Self::Rejection> {
        let JsonText(bytes) = JsonText::from_request(request, state).await?;
        variant::parse_object(&bytes).map(Self).map_err(|mismatch| {
            let detail = format!("expected {}: {}", T::EXPECTED, mismatch.detail);
            Box::new(Problem::new(Code::MalformedBody, detail).with("pointer", mismatch.pointer))
        })
    }
}
