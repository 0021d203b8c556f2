//! The builder with which endpoints are declared.
//!
//! Each feature lists its [`Endpoint`]s beside their handlers. The router, the screening checks, the `Allow` header,
//! the metric labels and the OpenAPI document are all derived from those lists. A declaration does not compile without
//! its permission, node role and description.

mod boxed_handler;
pub(super) mod operation;
mod rules;

use std::time::Duration;

use axum::handler::Handler;
use axum::routing::{self, MethodRouter};
use http::Method;
use schemars::JsonSchema;
use serde_json::Value;

use self::boxed_handler::BoxedHandler;
use self::operation::{JSON, Operation, Response, Schema, Tag};
pub(crate) use self::rules::{NodeRole, Permission, Rules};

/// A method and a path, with an axum handler whose state is `S`.
#[derive(Debug)]
pub(crate) struct Endpoint<S> {
    pub(crate) method: Method,
    pub(crate) handler: MethodRouter<S>,
    pub(crate) rules: Rules,
    pub(crate) operation: Operation,
}

/// A declaration that still lacks its [`access`](Self::access).
#[derive(Debug)]
pub(crate) struct NeedsAccess<S> {
    method: Method,
    template: &'static str,
    handler: MethodRouter<S>,
}

/// A declaration that still lacks its [`describe`](Self::describe).
#[derive(Debug)]
pub(crate) struct NeedsDescription<S>(NeedsAccess<S>, Permission, NodeRole);

macro_rules! constructors {
    ($($name:ident $method:ident),*) => {$(
        /// Begins a declaration. `template` is the path with its parameters in braces.
        pub(crate) fn $name<T: 'static>(template: &'static str, handler: impl Handler<T, S>) -> NeedsAccess<S> {
            NeedsAccess { method: Method::$method, template, handler: routing::$name(BoxedHandler::new(handler)) }
        }
    )*};
}

impl<S: Clone + Send + Sync + 'static> Endpoint<S> {
    constructors!(get GET, post POST, put PUT, delete DELETE);
}

impl<S> NeedsAccess<S> {
    /// Says who may call the endpoint, and which nodes serve it.
    pub(crate) fn access(self, permission: Permission, role: NodeRole) -> NeedsDescription<S> {
        NeedsDescription(self, permission, role)
    }
}

impl<S> NeedsDescription<S> {
    /// Sets the OpenAPI operation's id, tag and summary. Never change an `id`: generated clients name their functions
    /// after it.
    pub(crate) fn describe(self, id: &'static str, tag: Tag, summary: &'static str) -> Endpoint<S> {
        let Self(declared, permission, role) = self;
        let mut rules = Rules::new(declared.template, permission, role);
        rules.is_read_only = declared.method.is_safe();
        Endpoint {
            method: declared.method,
            handler: declared.handler,
            rules,
            operation: Operation::new(id, tag, summary),
        }
    }
}

impl<S> Endpoint<S> {
    /// Adds a longer description.
    pub(crate) fn details(mut self, details: &'static str) -> Self {
        self.operation.details = Some(details);
        self
    }

    /// Adds query and header parameters. Path parameters are derived from the template.
    pub(crate) fn parameters(mut self, parameters: impl IntoIterator<Item = Value>) -> Self {
        self.operation.parameters.extend(parameters);
        self
    }

    /// Declares a JSON request body of type `T`.
    pub(crate) fn body<T: JsonSchema>(self) -> Self {
        self.body_schema(Schema::of::<T>())
    }

    /// Declares a JSON request body with this schema.
    pub(crate) fn body_schema(mut self, schema: impl Into<Schema>) -> Self {
        self.operation.body = Some(schema.into());
        self.problems(&[400, 408, 413, 415])
    }

    /// The request body is a file of this media type.
    pub(crate) fn body_file(mut self, media_type: &'static str) -> Self {
        self.operation.body_type = media_type;
        self.body_schema(serde_json::json!({"type": "string", "format": "binary"}))
    }

    /// Adds a JSON response of type `T`.
    pub(crate) fn reply<T: JsonSchema>(self, status: u16, description: &'static str) -> Self {
        self.reply_schema(status, description, Schema::of::<T>())
    }

    /// Adds a JSON response with this schema.
    pub(crate) fn reply_schema(
        self,
        status: u16,
        description: &'static str,
        schema: impl Into<Schema>,
    ) -> Self {
        self.response(Response::new(status, description).content(JSON, schema))
    }

    /// Adds a response with headers, another media type or no body.
    pub(crate) fn response(mut self, response: Response) -> Self {
        self.rules.is_stream |= matches!(response.content, Some(("text/event-stream", _)));
        self.operation.responses.push(response);
        self
    }

    /// Declares the error statuses that the handler returns. Those returned by screening checks are added
    /// automatically, based on `rules`.
    pub(crate) fn problems(mut self, statuses: &[u16]) -> Self {
        self.operation.problems.extend(statuses);
        self
    }

    /// Repeats the OpenAPI operation for each value of `{type}`, `{transaction}` or `{view}` in the path, with that
    /// value's schemas. The copies for a type or a view have operation ids that end in `suffix`.
    pub(crate) fn specialized_as(mut self, suffix: &'static str) -> Self {
        self.operation.specialized_as = Some(suffix);
        self
    }

    /// Declares that the endpoint changes nothing, although its method (such as `POST`) is not a safe HTTP method.
    pub(crate) fn read_only(mut self) -> Self {
        self.rules.is_read_only = true;
        self
    }

    /// Declares that all callers share one response body, so it does not count against `http.max_buffered_bytes`.
    pub(crate) fn shared_body(mut self) -> Self {
        self.rules.has_shared_body = true;
        self
    }

    /// Sets how long a node that forwards this request waits for the response. The default is the request timeout.
    pub(crate) fn forward_timeout(mut self, timeout: Duration) -> Self {
        self.rules.forward_timeout = Some(timeout);
        self
    }
}
