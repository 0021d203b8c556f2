//! One type for all handlers, so that axum's services are compiled once and not for each endpoint.
//!
//! For each of those services, the compiler would also prove again that the handler's future is `Send`. That walks every
//! type that `App` contains, and would take half of this crate's build.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;

type Reply = BoxFuture<'static, Response>;

#[derive(Clone)]
pub(super) struct BoxedHandler<S>(Arc<dyn Fn(Request, S) -> Reply + Send + Sync>);

impl<S> BoxedHandler<S> {
    pub(super) fn new<T>(handler: impl Handler<T, S>) -> Self {
        Self(Arc::new(move |request, state| {
            Box::pin(handler.clone().call(request, state))
        }))
    }
}

impl<S: Clone + 'static> Handler<(), S> for BoxedHandler<S> {
    type Future = Reply;

    fn call(self, request: Request, state: S) -> Reply {
        (self.0)(request, state)
    }
}
