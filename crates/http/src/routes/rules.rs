//! What screening enforces for an endpoint: the caller's permission and the node's role.

use std::time::Duration;

/// The settings of an endpoint that are enforced on each request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    /// The path with its parameters in braces: also the OpenAPI path and the metrics label.
    pub(crate) template: &'static str,
    pub(crate) permission: Permission,
    pub(crate) role: NodeRole,
    /// Whether the endpoint changes nothing. If so, an overloaded node can safely drop a large reply and send 503
    /// instead.
    pub(crate) is_read_only: bool,
    pub(crate) has_shared_body: bool,
    /// Whether the endpoint sends server-sent events. If so, a short-lived ticket in the URL can replace the bearer
    /// token.
    pub(crate) is_stream: bool,
    pub(crate) forward_timeout: Option<Duration>,
}

impl Rules {
    pub(crate) fn new(template: &'static str, permission: Permission, role: NodeRole) -> Self {
        Self {
            template,
            permission,
            role,
            is_read_only: false,
            has_shared_body: false,
            is_stream: false,
            forward_timeout: None,
        }
    }

    /// Extracts the first `N` parameters from `path`, which must match the template. Missing ones are empty strings.
    /// The values are not percent-decoded, so `..` and encoded slashes stay inside their segment.
    pub(crate) fn parameters<'p, const N: usize>(&self, path: &'p str) -> [&'p str; N] {
        let segments = self.template.split('/').zip(path.split('/'));
        let mut parameters = segments.filter(|(name, _)| name.starts_with('{'));
        std::array::from_fn(|_| parameters.next().map_or("", |(_, value)| value))
    }
}

/// The kind of permission that a caller needs when `[auth]` is configured. The aggregate type, id or other name to
/// which it applies is read from the request by `api::access`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Needs no token and accepts any host name, because load balancers may probe a node under any name.
    Probe,
    /// Needs no token.
    Public,
    /// Any valid token, regardless of its roles.
    Authenticated,
    /// `command:` for the type, id and command in the path. The handler must call `access::require_body`.
    Command,
    /// Any `command:` or `transaction:` permission. The handler must authorize each item of the batch.
    PerCommand,
    /// `transaction:` for the name in the path. The handler must call `access::require_transaction`.
    Transaction,
    /// Any `command:` or `read:` permission. The handler must check the permission for each item in the request body.
    PerItem,
    /// `operate`, or any `command:` or `erase:` permission. Without `operate`, callers see only their own
    /// schedules.
    OperateOrOwn,
    /// `read:` for the aggregate in the path.
    Read,
    /// `read:` for the current state, `history:` for a past one.
    State,
    /// `history:` for the aggregate in the path.
    History,
    /// `erase:` for the aggregate in the path. Requests that change something are audited.
    Erase,
    /// `history:` for at least some ids of the aggregate type in the path. The handler must list only permitted ids.
    AggregateList,
    /// `read:` for at least some ids of the aggregate type in the path. The handler must apply
    /// `access::holders::may_find`.
    Holder,
    /// `view:` for the view in the path. If it covers only some rows, a filter for those is added to the query.
    ViewPage,
    /// `view:` for the view in the path. If it covers only some rows, any other row is hidden after it is read.
    ViewRow,
    /// `view:` for the view in the path. If it covers only some rows, a filter for those is added to the request.
    ViewChanges,
    /// `events:` for each type that the query asks for. The handler must apply an `access::EventFilter`.
    Events,
    /// `subscription:` for the first parameter of the path.
    Subscription,
    /// Requires the `inbox:` permission for the inbox in the path's first parameter, or a signed request. The handler
    /// must check the signature.
    Inbox,
    /// `deploy:` for the module in the path. Requests that change something are audited.
    Deploy,
    /// Any `deploy:` permission. The handler must show only permitted modules, and what others export.
    SomeDeploy,
    /// `route:` for this prefix of an application's own routes.
    Route(&'static str),
    /// `metrics`.
    Metrics,
    /// `operate`. Requests that change something are audited.
    Operate,
    /// Like `Operate`, but for an endpoint that exposes aggregate data.
    OperateOnData,
}

impl Permission {
    pub(crate) fn needs_token(self) -> bool {
        !matches!(self, Self::Probe | Self::Public)
    }

    /// Whether `http.require_principal` applies, which it does to endpoints that show or change aggregate data.
    pub(crate) fn needs_principal(self) -> bool {
        match self {
            Self::Probe
            | Self::Public
            | Self::Authenticated
            | Self::Metrics
            | Self::Operate
            | Self::Deploy
            | Self::SomeDeploy => false,
            Self::Command
            | Self::PerCommand
            | Self::Transaction
            | Self::PerItem
            | Self::OperateOrOwn
            | Self::Read
            | Self::State
            | Self::History
            | Self::Erase
            | Self::AggregateList
            | Self::Holder
            | Self::ViewPage
            | Self::ViewRow
            | Self::ViewChanges
            | Self::Events
            | Self::Subscription
            | Self::Inbox
            | Self::Route(_)
            | Self::OperateOnData => true,
        }
    }
}

/// Which nodes serve an endpoint, by `node.roles`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRole {
    /// Every node.
    Any,
    /// A node with the role `gateway`.
    Gateway,
    /// A member with the role `gateway` or `query`. A node that was removed from the cluster refuses the request,
    /// because it no longer receives events.
    Events,
    /// The same nodes as for `Events`. Without read models, the node forwards the request to a member that has them.
    Views,
    /// Served by the same nodes as `Events`. A node without read models relays the change stream from a member that
    /// has them.
    ViewChanges,
    /// Every node. The request is forwarded to the member in `?node=`. Without that parameter, it is routed like
    /// `Views`.
    Projections,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_taken_as_they_were_sent() {
        let rules = |template| Rules::new(template, Permission::Public, NodeRole::Any);
        let schema = rules("/v1/types/{type}/events/{event}/{version}");
        let path = "/v1/types/a%2Fb/events/Opened/1";
        assert_eq!(schema.parameters(path), ["a%2Fb", "Opened", "1"]);
        assert_eq!(
            rules("/v1/nodes/{node}/drain").parameters("/v1/nodes/7/drain"),
            ["7", ""]
        );
    }
}
