//! The metrics of subscriptions. A node reports the shards that it leads.

use metrics::{Counter, counter, describe_counter, describe_gauge, gauge};

use super::calls::{BreakerState, ShardStatus};

const DELIVERED: &str = "phalanx_subscription_delivered_total";
const FAILED: &str = "phalanx_subscription_failures_total";
const ERASED: &str = "phalanx_subscription_erased_total";
const LAG_EVENTS: &str = "phalanx_subscription_lag_events";
const LAG_SECONDS: &str = "phalanx_subscription_lag_seconds";
const PARKED: &str = "phalanx_subscription_parked";
const BREAKER_OPEN: &str = "phalanx_subscription_breaker_open";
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
        describe_counter!(FAILED, "Attempts to deliver a message that failed");
        describe_counter!(ERASED, "Events of erased aggregates that were dropped");
        describe_gauge!(LAG_EVENTS, "Events that are not acknowledged or not read");
        describe_gauge!(LAG_SECONDS, "Age of the oldest unacknowledged message");
        describe_gauge!(PARKED, "Aggregates that are parked");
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
