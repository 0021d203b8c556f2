//! An application's own routes and tasks: how they are declared, started and stopped.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use phalanx_actors::effects::{Attempt, Call, CallError};
use phalanx_auth::route_prefix;
use phalanx_base::settings::{AppSettings, AppSettingsError};
use phalanx_base::timeline::Timeline;
use phalanx_http::{App, Mounts, OwnRoutes};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::NodeBuilder;
use super::task::{RunningTasks, Stop, Task};
use crate::client::Client;

pub(super) type AnyError = Box<dyn Error + Send + Sync>;
type Factory = Box<dyn FnOnce(Client) -> Result<axum::Router, AnyError> + Send>;
/// Deserializes the `[app]` settings for one `call_with` handler, and stores them for the handler to use.
type Configure = Box<dyn Fn(&AppSettings) -> Result<(), ApplicationError> + Send + Sync>;

/// What the factory of [`NodeBuilder::routes`] may return: an [`axum::Router`], or a `Result` with one.
pub trait IntoRoutes {
    /// The router.
    ///
    /// # Errors
    /// Any error keeps the node from starting.
    fn into_routes(self) -> Result<axum::Router, Box<dyn Error + Send + Sync>>;
}

impl IntoRoutes for axum::Router {
    fn into_routes(self) -> Result<axum::Router, AnyError> {
        Ok(self)
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> IntoRoutes for Result<axum::Router, E> {
    fn into_routes(self) -> Result<axum::Router, AnyError> {
        self.map_err(Into::into)
    }
}

impl NodeBuilder {
    /// Serves a router of the application under `prefix`, such as `/shop`, with the node's TLS, CORS, limits,
    /// traces and shutdown. If `[auth]` is configured, a request needs a token with the permission `route:/shop`, and
    /// the extractor [`Caller`](crate::Caller) identifies the token's holder.
    ///
    /// `build` runs once, at startup. The router's paths are relative to the prefix. Startup fails if the prefix is
    /// malformed, duplicated or reserved, like `/v1`.
    #[must_use]
    pub fn routes<R: IntoRoutes>(
        self,
        prefix: &str,
        build: impl FnOnce(Client) -> R + Send + 'static,
    ) -> Self {
        self.mount(
            prefix,
            false,
            Box::new(|client| build(client).into_routes()),
        )
    }

    /// Like [`Self::routes`], but requests need no token. The node leaves authentication and the `Authorization`
    /// header to the application.
    ///
    /// They share their port with `/v1`, so a node that the public reaches needs `[auth]`.
    #[must_use]
    pub fn public_routes<R: IntoRoutes>(
        self,
        prefix: &str,
        build: impl FnOnce(Client) -> R + Send + 'static,
    ) -> Self {
        self.mount(prefix, true, Box::new(|client| build(client).into_routes()))
    }

    /// Runs a task on every node, starting when the node first becomes ready. After an error or a panic, the task is
    /// restarted, with a pause that doubles from a second to a minute. After `Ok(())`, it is not restarted.
    ///
    /// When [`Stop`] is requested, the task has half of `node.shutdown_grace_ms` to return. It may still send
    /// commands during shutdown. A task that was stopped because the cluster was sealed is restarted when the
    /// cluster is unsealed, even if it returned `Ok(())`.
    #[must_use]
    pub fn task<F>(
        mut self,
        name: &'static str,
        run: impl Fn(Client, Stop) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        self.application.tasks.push(Task {
            name,
            run: Box::new(move |client, stop| Box::pin(run(client, stop))),
        });
        self
    }

    /// Like [`Self::call`], but the handler also gets the `[app]` settings as an `S` (see [`Client::settings`]).
    /// Startup fails if they do not deserialize as `S`.
    #[must_use]
    pub fn call_with<C, S, F>(
        mut self,
        handler: impl Fn(C, Attempt, S) -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: Call,
        S: DeserializeOwned + Clone + Send + Sync + 'static,
        F: Future<Output = Result<C::Output, CallError>> + Send + 'static,
    {
        // Register the call before the settings are known: offline CLI commands need it to check stored calls.
        let settings = Arc::new(OnceLock::<S>::new());
        let unset = Arc::clone(&settings);
        let configure = move |app: &AppSettings| match app.get::<S>() {
            Ok(read) => {
                unset.get_or_init(|| read);
                Ok(())
            }
            Err(source) => Err(ApplicationError::CallSettings {
                name: C::NAME,
                source,
            }),
        };
        self.application.calls.push(Box::new(configure));
        self.call(move |input: C, attempt: Attempt| {
            let running = settings.get().map(|it| handler(input, attempt, it.clone()));
            async move {
                match running {
                    Some(running) => running.await,
                    None => Err(CallError::retry("the `[app]` settings are not loaded yet")),
                }
            }
        })
    }

    fn mount(mut self, prefix: &str, is_public: bool, build: Factory) -> Self {
        self.application.routes.push(Declared {
            prefix: route_prefix(prefix).unwrap_or(prefix).to_owned(),
            is_public,
            build: Mutex::new(build),
        });
        self
    }
}

/// Why an application's routes or tasks cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ApplicationError {
    #[error(
        "{0:?} is not a valid route prefix: use a path such as \"/shop\", whose segments contain only A-Z a-z \
         0-9 . _ ~ -"
    )]
    Malformed(String),
    #[error("the prefix {0} belongs to the node's own routes; choose another")]
    Reserved(String),
    #[error("the prefix {0} is given twice; merge the two routers")]
    RepeatedPrefix(String),
    #[error("there are two tasks named {0:?}")]
    RepeatedTask(&'static str),
    #[error("failed to build the routes under {prefix}: {source}")]
    Factory { prefix: String, source: AnyError },
    #[error("failed to read the settings of the call `{name}`: {source}")]
    CallSettings {
        name: &'static str,
        source: AppSettingsError,
    },
}

struct Declared {
    prefix: String,
    is_public: bool,
    /// The `Mutex` is only here to make [`NodeBuilder`] `Sync`, which a `Factory` is not.
    build: Mutex<Factory>,
}

impl Declared {
    fn build(self, client: Client) -> Result<OwnRoutes, ApplicationError> {
        let (prefix, build) = (self.prefix, self.build.into_inner());
        // axum reports a bad path or a repeated route by panicking.
        let built = catch_unwind(AssertUnwindSafe(|| build(client))).unwrap_or_else(|payload| {
            let text = payload.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
            Err(text.unwrap_or("it panicked").into())
        });
        match built {
            Ok(router) => Ok(OwnRoutes {
                prefix,
                is_public: self.is_public,
                router,
            }),
            Err(source) => Err(ApplicationError::Factory { prefix, source }),
        }
    }
}

/// The routes and tasks that a program has declared.
#[derive(Default)]
pub(crate) struct Application {
    routes: Vec<Declared>,
    tasks: Vec<Task>,
    calls: Vec<Configure>,
}

impl fmt::Debug for Application {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let routes: Vec<&str> = self.routes.iter().map(|it| it.prefix.as_str()).collect();
        let tasks: Vec<&str> = self.tasks.iter().map(|it| it.name).collect();
        f.debug_struct("Application")
            .field("routes", &routes)
            .field("tasks", &tasks)
            .finish_non_exhaustive()
    }
}

impl Application {
    /// The prefixes that a `route:` permission can name.
    pub(super) fn protected_prefixes(&self) -> Vec<String> {
        let protected = self.routes.iter().filter(|it| !it.is_public);
        protected.map(|it| it.prefix.clone()).collect()
    }

    /// Validates route prefixes and task names, without running application code.
    pub(super) fn check(&self) -> Result<(), ApplicationError> {
        let mut prefixes = BTreeSet::new();
        for Declared { prefix, .. } in &self.routes {
            if route_prefix(prefix).is_none() {
                return Err(ApplicationError::Malformed(prefix.clone()));
            }
            if Mounts::is_reserved(prefix) {
                return Err(ApplicationError::Reserved(prefix.clone()));
            }
            if !prefixes.insert(prefix) {
                return Err(ApplicationError::RepeatedPrefix(prefix.clone()));
            }
        }
        let mut names = BTreeSet::new();
        match self.tasks.iter().find(|task| !names.insert(task.name)) {
            Some(task) => Err(ApplicationError::RepeatedTask(task.name)),
            None => Ok(()),
        }
    }

    /// Loads the settings for each [`NodeBuilder::call_with`] handler. This must run before any call is attempted.
    pub(super) fn configure_calls(&self, app: &AppSettings) -> Result<(), ApplicationError> {
        self.calls.iter().try_for_each(|configure| configure(app))
    }

    /// Builds the routers, and then starts the tasks.
    pub(super) fn start(
        self,
        app: &Arc<App>,
        client: &Client,
        timeline: &Timeline,
        route_timeout: Duration,
        task_grace: Duration,
    ) -> Result<RunningApplication, ApplicationError> {
        let routes = self.routes.into_iter().map(|it| it.build(client.clone()));
        let routes = routes.collect::<Result<Vec<_>, _>>()?;
        Ok(RunningApplication {
            mounts: Mounts::new(app, routes, route_timeout),
            tasks: RunningTasks::start(self.tasks, app, client, timeline, task_grace),
        })
    }
}

/// The routes and tasks of a running node.
#[derive(Debug, Default)]
pub(crate) struct RunningApplication {
    pub(super) mounts: Mounts,
    tasks: RunningTasks,
}

impl RunningApplication {
    pub(crate) fn request_stop(&self) {
        self.tasks.request_stop();
    }

    /// Waits for handlers and tasks, and cancels those that are left at the deadline.
    pub(crate) async fn finish(self, deadline: Instant) {
        self.mounts.drain(deadline).await;
        self.tasks.finish(deadline).await;
    }
}
