//! Publications, subscriptions and sources, against a webhook receiver, NATS and Kafka.

mod acknowledged;
pub(crate) mod brokers;
mod erasure;
mod express;
mod failover;
mod healing;
mod kafka;
mod ledger;
mod management;
mod manual;
mod measurements;
mod nats;
mod operating;
mod pull;
mod restored;
pub(crate) mod sources;
mod standby;
mod support;
mod traces;
mod webhooks;
