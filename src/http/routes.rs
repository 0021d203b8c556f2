//! The route table: the paths and their methods. The router, the metrics and the OpenAPI document
//! read it.
//!
//! Paths are matched as sent; parameters are percent-decoded later, one by one, so `..` and encoded
//! slashes stay inside their segment.
//!
//! axum matches all paths except those of aggregates. These are nearly all requests, and their id
//! may be anything, even empty, which must be reported as a bad id and not as an unknown path.

mod permission;

use std::future::Future;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;

pub(crate) use self::permission::Permission;

/// A route, without its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    /// Sends a command.
    Command,
    /// Reads a state, fresh or of the past.
    State,
    /// Reads the history of an aggregate.
    History,
    /// Follows the state of an aggregate.
    Watch,
    /// Compares two states of the past.
    Diff,
    /// Folds events that did not happen.
    WhatIf,
    /// Lists the effects of an aggregate.
    AggregateEffects,
    /// Sends many commands.
    Batch,
    /// Shows or cancels a scheduled command.
    Scheduled,
    /// Lists the effects of all aggregates.
    Effects,
    /// Holds all effects back.
    PauseEffects,
    /// Delivers them again.
    ResumeEffects,
    /// Delivers a parked effect again.
    RetryEffect,
    /// Gives a parked effect up.
    DiscardEffect,
    /// Describes all aggregate types.
    Types,
    /// Describes one aggregate type.
    Type,
    /// The JSON Schema of an event.
    EventSchema,
    /// The members of the cluster.
    Cluster,
    /// The shards and who leads them.
    Shards,
    /// Hands a shard to another member.
    Transfer,
    /// Lets a node join.
    Nodes,
    /// Lets a member leave.
    Node,
    /// Hands over all that a member leads, or lets it lead again.
    Drain,
    /// Reads a page of rows.
    View,
    /// Reads one row.
    ViewRow,
    /// Follows which rows change.
    ViewChanges,
    /// How all projections are doing.
    Projections,
    /// How one projection is doing.
    Projection,
    /// Stops taking events in.
    PauseProjection,
    /// Goes on taking events in.
    ResumeProjection,
    /// Builds a read model again.
    RebuildProjection,
    /// What was set aside.
    DeadLetters,
    /// Attempts what was set aside.
    RetryLetter,
    /// Attempts it without the event that failed.
    SkipLetter,
    /// Committed events as a stream.
    Events,
    /// Who the caller is.
    WhoAmI,
    /// The audit trail.
    Audit,
    /// Describes the public events.
    Publications,
    /// The JSON Schema of a public event.
    PublicEventSchema,
    /// The AsyncAPI document.
    AsyncApi,
    /// Lists the subscriptions.
    Subscriptions,
    /// Creates, shows or deletes a subscription.
    Subscription,
    /// Stops its delivery.
    PauseSubscription,
    /// Continues its delivery.
    ResumeSubscription,
    /// Moves its checkpoints.
    SeekSubscription,
    /// Lists its parked aggregates.
    SubscriptionLetters,
    /// Delivers a parked aggregate again.
    RetrySubscriptionLetter,
    /// The same without the message that failed.
    SkipSubscriptionLetter,
    /// Leases a batch of public events.
    Pull,
    /// Commits a batch.
    Ack,
    /// Committed events in pages.
    Export,
    /// How far the backup is.
    Backup,
    /// Makes a named point of the backup.
    BackupPoints,
    /// Is the process alive?
    Live,
    /// Can it take requests?
    Ready,
    /// Has it started?
    Started,
    /// Prometheus metrics.
    Metrics,
    /// The OpenAPI document.
    OpenApi,
    /// That document for people.
    Docs,
    /// All problem codes.
    Problems,
    /// One problem code.
    Problem,
    /// The console.
    Console,
    /// A module or the style sheet of the console.
    ConsoleFile,
    /// Finds the aggregates of a type.
    Aggregates,
    /// No route matched. Not a route; it gives such requests a label in the metrics.
    None,
}

/// Methods of routes that only show something.
const GET: &str = "GET, HEAD, OPTIONS";
/// Methods of routes that change something.
const POST: &str = "POST, OPTIONS";
/// Methods of routes that take something away.
const DELETE: &str = "DELETE, OPTIONS";
/// Methods of routes that show something and take it away.
const GET_DELETE: &str = "GET, HEAD, DELETE, OPTIONS";
/// Methods of routes that begin something and end it.
const POST_DELETE: &str = "POST, DELETE, OPTIONS";

impl Route {
    /// Every route, in the order of the variants.
    pub(crate) const ALL: [Self; 65] = [
        Self::Command,
        Self::State,
        Self::History,
        Self::Watch,
        Self::Diff,
        Self::WhatIf,
        Self::AggregateEffects,
        Self::Batch,
        Self::Scheduled,
        Self::Effects,
        Self::PauseEffects,
        Self::ResumeEffects,
        Self::RetryEffect,
        Self::DiscardEffect,
        Self::Types,
        Self::Type,
        Self::EventSchema,
        Self::Cluster,
        Self::Shards,
        Self::Transfer,
        Self::Nodes,
        Self::Node,
        Self::Drain,
        Self::View,
        Self::ViewRow,
        Self::ViewChanges,
        Self::Projections,
        Self::Projection,
        Self::PauseProjection,
        Self::ResumeProjection,
        Self::RebuildProjection,
        Self::DeadLetters,
        Self::RetryLetter,
        Self::SkipLetter,
        Self::Events,
        Self::WhoAmI,
        Self::Audit,
        Self::Publications,
        Self::PublicEventSchema,
        Self::AsyncApi,
        Self::Subscriptions,
        Self::Subscription,
        Self::PauseSubscription,
        Self::ResumeSubscription,
        Self::SeekSubscription,
        Self::SubscriptionLetters,
        Self::RetrySubscriptionLetter,
        Self::SkipSubscriptionLetter,
        Self::Pull,
        Self::Ack,
        Self::Export,
        Self::Backup,
        Self::BackupPoints,
        Self::Live,
        Self::Ready,
        Self::Started,
        Self::Metrics,
        Self::OpenApi,
        Self::Docs,
        Self::Problems,
        Self::Problem,
        Self::Console,
        Self::ConsoleFile,
        Self::Aggregates,
        Self::None,
    ];

    /// The path with its parameters in braces: an OpenAPI path and a metrics label.
    pub(crate) fn template(self) -> &'static str {
        match self {
            Self::Command => "/v1/aggregates/{type}/{id}/commands/{command}",
            Self::State => "/v1/aggregates/{type}/{id}",
            Self::History => "/v1/aggregates/{type}/{id}/events",
            Self::Watch => "/v1/aggregates/{type}/{id}/watch",
            Self::Diff => "/v1/aggregates/{type}/{id}/diff",
            Self::WhatIf => "/v1/aggregates/{type}/{id}/what-if",
            Self::AggregateEffects => "/v1/aggregates/{type}/{id}/effects",
            Self::Batch => "/v1/commands",
            Self::Scheduled => "/v1/scheduled/{schedule_id}",
            Self::Effects => "/v1/effects",
            Self::PauseEffects => "/v1/effects/pause",
            Self::ResumeEffects => "/v1/effects/resume",
            Self::RetryEffect => "/v1/effects/{effect}/retry",
            Self::DiscardEffect => "/v1/effects/{effect}/discard",
            Self::Types => "/v1/types",
            Self::Type => "/v1/types/{type}",
            Self::EventSchema => "/v1/types/{type}/events/{event}/{version}",
            Self::Cluster => "/v1/cluster",
            Self::Shards => "/v1/shards",
            Self::Transfer => "/v1/shards/{shard}/transfer",
            Self::Nodes => "/v1/nodes",
            Self::Node => "/v1/nodes/{node}",
            Self::Drain => "/v1/nodes/{node}/drain",
            Self::View => "/v1/views/{view}",
            Self::ViewRow => "/v1/views/{view}/{key}",
            Self::ViewChanges => "/v1/views/{view}/changes",
            Self::Projections => "/v1/projections",
            Self::Projection => "/v1/projections/{projection}",
            Self::PauseProjection => "/v1/projections/{projection}/pause",
            Self::ResumeProjection => "/v1/projections/{projection}/resume",
            Self::RebuildProjection => "/v1/projections/{projection}/rebuild",
            Self::DeadLetters => "/v1/projections/{projection}/dead-letters",
            Self::RetryLetter => "/v1/projections/{projection}/dead-letters/{letter}/retry",
            Self::SkipLetter => "/v1/projections/{projection}/dead-letters/{letter}/skip",
            Self::Events => "/v1/events",
            Self::WhoAmI => "/v1/whoami",
            Self::Audit => "/v1/audit",
            Self::Publications => "/v1/publications",
            Self::PublicEventSchema => {
                "/v1/publications/{publication}/events/{event_type}/{version}"
            }
            Self::AsyncApi => "/asyncapi.json",
            Self::Subscriptions => "/v1/subscriptions",
            Self::Subscription => "/v1/subscriptions/{subscription}",
            Self::PauseSubscription => "/v1/subscriptions/{subscription}/pause",
            Self::ResumeSubscription => "/v1/subscriptions/{subscription}/resume",
            Self::SeekSubscription => "/v1/subscriptions/{subscription}/seek",
            Self::SubscriptionLetters => "/v1/subscriptions/{subscription}/dead-letters",
            Self::RetrySubscriptionLetter => {
                "/v1/subscriptions/{subscription}/dead-letters/{letter}/retry"
            }
            Self::SkipSubscriptionLetter => {
                "/v1/subscriptions/{subscription}/dead-letters/{letter}/skip"
            }
            Self::Pull => "/v1/subscriptions/{subscription}/pull",
            Self::Ack => "/v1/subscriptions/{subscription}/ack",
            Self::Export => "/v1/export",
            Self::Backup => "/v1/backup",
            Self::BackupPoints => "/v1/backup/points",
            Self::Live => "/livez",
            Self::Ready => "/readyz",
            Self::Started => "/startupz",
            Self::Metrics => "/metrics",
            Self::OpenApi => "/openapi.json",
            Self::Docs => "/docs",
            Self::Problems => "/problems",
            Self::Problem => "/problems/{code}",
            Self::Console => "/",
            Self::ConsoleFile => "/console/{folder}/{file}",
            Self::Aggregates => "/v1/aggregates/{type}",
            Self::None => "none",
        }
    }

    /// Whether it is of one aggregate: those are what [`Target::find`] finds.
    pub(crate) fn is_of_aggregate(self) -> bool {
        matches!(
            self,
            Self::Command
                | Self::State
                | Self::History
                | Self::Watch
                | Self::Diff
                | Self::WhatIf
                | Self::AggregateEffects
        )
    }

    /// Whether it is about publications or subscriptions.
    pub(crate) fn is_of_outbox(self) -> bool {
        (Self::Publications as usize..=Self::Ack as usize).contains(&(self as usize))
    }

    /// The parameters in a path that it matched, in their order.
    pub(crate) fn parameters(self, path: &str) -> [&str; 3] {
        let mut found = [""; 3];
        let segments = self.template().split('/').zip(path.split('/'));
        let parameters = segments.filter(|(name, _)| name.starts_with('{'));
        for (slot, (_, value)) in found.iter_mut().zip(parameters) {
            *slot = value;
        }
        found
    }

    /// The methods that it answers: the value of `Allow`.
    pub(crate) fn allow(self) -> &'static str {
        match self {
            Self::Command
            | Self::WhatIf
            | Self::Batch
            | Self::PauseEffects
            | Self::ResumeEffects
            | Self::RetryEffect
            | Self::DiscardEffect
            | Self::Transfer
            | Self::Nodes
            | Self::BackupPoints
            | Self::PauseProjection
            | Self::ResumeProjection
            | Self::RebuildProjection
            | Self::RetryLetter
            | Self::SkipLetter => POST,
            Self::PauseSubscription
            | Self::ResumeSubscription
            | Self::SeekSubscription
            | Self::RetrySubscriptionLetter
            | Self::SkipSubscriptionLetter
            | Self::Pull
            | Self::Ack => POST,
            Self::Publications
            | Self::PublicEventSchema
            | Self::AsyncApi
            | Self::Subscriptions
            | Self::SubscriptionLetters => GET,
            Self::Subscription => "GET, HEAD, PUT, DELETE, OPTIONS",
            Self::Node => DELETE,
            Self::Scheduled => GET_DELETE,
            Self::Drain => POST_DELETE,
            Self::State
            | Self::History
            | Self::Watch
            | Self::Diff
            | Self::AggregateEffects
            | Self::Effects
            | Self::Types
            | Self::Type
            | Self::EventSchema
            | Self::Cluster
            | Self::Shards
            | Self::View
            | Self::ViewRow
            | Self::ViewChanges
            | Self::Projections
            | Self::Projection
            | Self::DeadLetters
            | Self::Events
            | Self::WhoAmI
            | Self::Audit
            | Self::Export
            | Self::Backup
            | Self::Live
            | Self::Ready
            | Self::Started
            | Self::Metrics
            | Self::OpenApi
            | Self::Docs
            | Self::Problems
            | Self::Problem
            | Self::Console
            | Self::ConsoleFile
            | Self::Aggregates
            | Self::None => GET,
        }
    }
}

/// A route of one aggregate with its parameters as they stand in the path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target<'p> {
    /// One of those that are [`Route::is_of_aggregate`].
    pub(crate) route: Route,
    pub(crate) aggregate_type: &'p str,
    pub(crate) id: &'p str,
    /// Empty unless the route is [`Route::Command`].
    pub(crate) command: &'p str,
}

impl<'p> Target<'p> {
    /// Finds the route of a path.
    pub(crate) fn find(path: &'p str) -> Option<Self> {
        let rest = path.strip_prefix("/v1/aggregates/")?;
        let (aggregate_type, rest) = rest.split_once('/')?;
        let (id, rest) = match rest.split_once('/') {
            Some((id, rest)) => (id, Some(rest)),
            None => (rest, None),
        };
        let (route, command) = match rest {
            None => (Route::State, ""),
            Some("events") => (Route::History, ""),
            Some("diff") => (Route::Diff, ""),
            Some("what-if") => (Route::WhatIf, ""),
            Some("effects") => (Route::AggregateEffects, ""),
            Some("watch") => (Route::Watch, ""),
            Some(rest) => match rest.strip_prefix("commands/") {
                Some(command) if !command.contains('/') => (Route::Command, command),
                _ => return None,
            },
        };
        Some(Self {
            route,
            aggregate_type,
            id,
            command,
        })
    }
}

/// A router for every route that is not of an aggregate; all of them, and whatever matches none,
/// are answered by `answer`.
pub(crate) fn router<A, F>(answer: A) -> axum::Router
where
    A: Fn(Route, Request) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = Response> + Send + 'static,
{
    let handler = |route| {
        let answer = answer.clone();
        move |request: Request| answer(route, request)
    };
    let others = Route::ALL
        .into_iter()
        .filter(|route| *route != Route::None && !route.is_of_aggregate());
    others
        .fold(axum::Router::new(), |router, route| {
            router.route(route.template(), any(handler(route)))
        })
        .fallback(handler(Route::None))
}

/// The template of the route that a path is answered by.
#[cfg(test)]
pub(crate) async fn found(path: &str) -> &'static str {
    if let Some(target) = Target::find(path) {
        return target.route.template();
    }
    use axum::body::Body;
    use axum::response::IntoResponse as _;
    use tower_service::Service as _;
    let mut router = router(|route, _| async move { route.template().into_response() });
    let request = http::Request::builder().uri(path).body(Body::empty());
    let response = router.call(request.unwrap()).await.unwrap();
    let body = axum::body::to_bytes(response.into_body(), 1 << 10).await;
    let body = String::from_utf8(body.unwrap().to_vec()).unwrap();
    let known = Route::ALL.into_iter().find(|r| r.template() == body);
    known.expect("a route").template()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_route_is_found_by_its_template() {
        for (at, route) in Route::ALL.into_iter().enumerate() {
            assert_eq!(route as usize, at);
            if route != Route::None {
                let path = route.template().replace(['{', '}'], "");
                assert_eq!(found(&path).await, route.template());
            }
        }
    }

    #[tokio::test]
    async fn nothing_else_is_found() {
        for path in [
            "*",
            "/v1",
            "/v1/",
            "/v1/aggregates",
            "/v1/aggregates/",
            "/v1/aggregates/account/a/",
            "/v1/aggregates/account/a/commands",
            "/v1/aggregates/account/a/commands/X/",
            "/v1/aggregates/account/../../etc/passwd",
            "/v1/aggregates/account/a/watch/",
            "/v1/aggregates/account/a/what-if/1",
            "/v1/aggregates/account/a/whatif",
            "/v1/aggregates/account/a/diff/",
            "/v1/types/",
            "/v1/types/account/events/Opened",
            "/v1/views",
            "/v1/views/",
            "/v1/views/accounts/",
            "/v1/views/accounts/a/b",
            "/v1/projections/",
            "/v1/projections/accounts/",
            "/v1/projections/accounts/stop",
            "/v1/projections/accounts/pause/",
            "/v1/projections/accounts/dead-letters/1",
            "/v1/projections/accounts/dead-letters/1/retry/2",
            "/v1/events/",
            "/v1/shards/1",
            "/v1/shards/1/2/transfer",
            "/v1/nodes/1/2",
            "/v1/nodes/1/drain/",
            "/livez/",
            "/LIVEZ",
            "//livez",
            "/problems/a/b",
        ] {
            assert_eq!(found(path).await, "none", "{path}");
        }
    }

    #[test]
    fn parameters_are_taken_as_they_were_sent() {
        let path = "/v1/types/a%2Fb/events/Opened/1";
        assert_eq!(
            Route::EventSchema.parameters(path),
            ["a%2Fb", "Opened", "1"]
        );
        assert_eq!(Route::Drain.parameters("/v1/nodes/7/drain"), ["7", "", ""]);
        assert_eq!(Route::Types.parameters("/v1/types"), ["", "", ""]);
    }
}
