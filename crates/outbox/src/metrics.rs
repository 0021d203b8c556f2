//! The metrics of subscriptions. A node reports the shards that it leads.

use metrics::Counter;
use phalanx_answers::subscriptions::{BreakerState, DeliveryStatus};

phalanx_actors::declare_metrics! {
    /// Messages acknowledged, duplicates included.
    fn delivered(subscription) -> Counter = "phalanx_subscription_delivered_total";
    /// Attempts that failed.
    fn failed(subscription) -> Counter = "phalanx_subscription_failures_total";
    /// Messages, parked messages and unread events that were dropped because their aggregate is erased. See
    /// `docs/outbox.md`.
    fn erased(subscription) -> Counter = "phalanx_subscription_erased_total";
    /// Unacknowledged messages and unread events, of shards led here; sum over the nodes.
    fn lag_events(subscription) -> Gauge = "phalanx_subscription_lag_events";
    /// Age of the oldest unacknowledged message; alert when it grows.
    fn lag_seconds(subscription) -> Gauge = "phalanx_subscription_lag_seconds";
    /// Aggregates with a parked message; alert above 0.
    fn parked(subscription) -> Gauge = "phalanx_subscription_parked";
    /// 1 while this node's circuit breaker is open or half open.
    fn breaker_open(subscription) -> Gauge = "phalanx_subscription_breaker_open";
    /// 1 while the subscription is paused.
    fn paused(subscription) -> Gauge = "phalanx_subscription_paused";
}

#[derive(Debug)]
pub(super) struct DeliveryMetrics {
    pub(super) delivered: Counter,
    pub(super) failed: Counter,
    pub(super) erased: Counter,
}

impl DeliveryMetrics {
    pub(super) fn new(subscription: &str) -> Self {
        Self {
            delivered: delivered(subscription.to_owned()),
            failed: failed(subscription.to_owned()),
            erased: erased(subscription.to_owned()),
        }
    }
}

pub(super) fn set_gauges(subscription: &str, status: &DeliveryStatus, is_paused: bool) {
    let is_open = status.breaker != BreakerState::Closed;
    let name = || subscription.to_owned();
    lag_events(name()).set(status.lag.events as f64);
    lag_seconds(name()).set(status.lag.seconds);
    parked(name()).set(status.parked as f64);
    breaker_open(name()).set(u8::from(is_open));
    paused(name()).set(u8::from(is_paused));
}
