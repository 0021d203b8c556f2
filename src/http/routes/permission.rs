//! The permission that each route needs under `[auth]`. The match has no wildcard, so a new route
//! does not compile until it names one.

use super::Route;

/// What a route needs. `api::access` fills in the names from the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Not even a token.
    Public,
    /// A token, with whatever roles.
    Authenticated,
    /// `command:` for the type, id and command in the path.
    Command,
    /// `read:` for the aggregate in the path.
    Read,
    /// `read:` for its present state, `history:` for a past one.
    State,
    /// `history:` for the aggregate in the path, or for all of the type if the path has no id.
    History,
    /// `view:` for the view in the path, with or without a row filter.
    View,
    /// `events:` for each type that the query asks for.
    Events,
    /// `subscription:` for the first parameter of the path.
    Subscription,
    /// Some `command:` permission. The handler must call `access::require` for each command.
    PerCommand,
    /// `metrics`.
    Metrics,
    /// `operate`. Requests that change something are audited.
    Operate,
}

impl Route {
    /// What a caller needs for it.
    pub(crate) fn permission(self) -> Permission {
        match self {
            Self::Live | Self::Ready | Self::Started | Self::Console | Self::ConsoleFile => {
                Permission::Public
            }
            Self::Aggregates => Permission::History,
            Self::Types
            | Self::Type
            | Self::EventSchema
            | Self::Publications
            | Self::PublicEventSchema
            | Self::AsyncApi
            | Self::OpenApi
            | Self::Docs
            | Self::Problems
            | Self::Problem
            | Self::WhoAmI
            | Self::None => Permission::Authenticated,
            Self::Command => Permission::Command,
            Self::Watch => Permission::Read,
            Self::State => Permission::State,
            Self::History | Self::Diff | Self::WhatIf | Self::AggregateEffects => {
                Permission::History
            }
            Self::Batch | Self::Scheduled => Permission::PerCommand,
            Self::View | Self::ViewRow | Self::ViewChanges => Permission::View,
            Self::Pull | Self::Ack => Permission::Subscription,
            Self::Events | Self::Export => Permission::Events,
            Self::Metrics => Permission::Metrics,
            Self::Cluster
            | Self::Shards
            | Self::Transfer
            | Self::Nodes
            | Self::Node
            | Self::Drain
            | Self::Effects
            | Self::PauseEffects
            | Self::ResumeEffects
            | Self::RetryEffect
            | Self::DiscardEffect
            | Self::Projections
            | Self::Projection
            | Self::PauseProjection
            | Self::ResumeProjection
            | Self::RebuildProjection
            | Self::DeadLetters
            | Self::RetryLetter
            | Self::SkipLetter
            | Self::Subscriptions
            | Self::Subscription
            | Self::PauseSubscription
            | Self::ResumeSubscription
            | Self::SeekSubscription
            | Self::SubscriptionLetters
            | Self::RetrySubscriptionLetter
            | Self::SkipSubscriptionLetter
            | Self::Backup
            | Self::BackupPoints
            | Self::Audit => Permission::Operate,
        }
    }
}
