//! The metrics of subscriptions. A node reports the shards that it leads.

use metrics::{Counter, counter, describe_counter, describe_gauge, gauge};

use super::calls::{BreakerState, ShardStatus};

/// Messages acknowledged, duplicates included. Labels: `subscription`.
const DELIVERED: &str = "phalanx_subscription_delivered_total";
/// Attempts that failed. Labels: `subscription`.
const FAILED: &str = "phalanx_subscription_failures_total";
/// Messages, parked messages and unread events that were dropped because their aggregate is erased. See
/// `docs/outbox.md`. Labels: `subscription`.
const ERASED: &str = "phalanx_subscription_erased_total";
/// Unacknowledged messages and unread events, of shards led here; sum over the nodes. Labels: `subscription`.
const LAG_EVENTS: &str = "phalanx_subscription_lag_events";
/// Age of the oldest unacknowledged message; alert when it grows. Labels: `subscription`.
const LAG_SECONDS: &str = "phalanx_subscription_lag_seconds";
/// Aggregates with a parked message; alert above 0. Labels: `subscription`.
const PARKED: &str = "phalanx_subscription_parked";
/// 1 while this node's circuit breaker is open or half open. Labels: `subscription`.
const BREAKER_OPEN: &str = "phalanx_subscription_breaker_open";
/// 1 while the subscription is paused. Labels: `subscription`.
const PAUSED: &str = "phalanx_subscription_paused";

#[derive(Debug)]
pub(super) struct DeliveryMetrics {
    pub(super) delivered: Counter,
    pub(super) failed: Counter,
    pub(super) erased: Counter,
}

impl DeliveryMetrics {
    pub(super) fn new(subscription: &str) -> Self {
        describe_counter!(DELIVERED, "Messages that were acknowledged");
        describe_counter!(FAILED, "Failed attempts to deliver a message");
        describe_counter!(ERASED, "Events of erased aggregates that were dropped");
        describe_gauge!(LAG_EVENTS, "Unacknowledged messages plus unread events");
        describe_gauge!(LAG_SECONDS, "Age of the oldest unacknowledged message");
        describe_gauge!(
            PARKED,
            "Aggregates whose deliveries are blocked by a parked message"
        );
        describe_gauge!(BREAKER_OPEN, "Whether the circuit breaker is open");
        describe_gauge!(PAUSED, "Whether the subscription is paused");
        Self {
            delivered: counter!(DELIVERED, "subscription" => subscription.to_owned()),
            failed: counter!(FAILED, "subscription" => subscription.to_owned()),
            erased: counter!(ERASED, "subscription" => subscription.to_owned()),
        }
    }
}

pub(super) fn set_gauges(subscription: &str, status: &ShardStatus, is_paused: bool) {
    let is_open = status.breaker != BreakerState::Closed;
    for (name, value) in [
        (LAG_EVENTS, status.lag.events as f64),
        (LAG_SECONDS, status.lag.seconds),
        (PARKED, status.parked as f64),
        (BREAKER_OPEN, f64::from(u8::from(is_open))),
        (PAUSED, f64::from(u8::from(is_paused))),
    ] {
        gauge!(name, "subscription" => subscription.to_owned()).set(value);
    }
}
