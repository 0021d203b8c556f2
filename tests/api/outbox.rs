//! Publications and subscriptions, against a webhook receiver, NATS and Kafka.

mod aims;
mod brokers;
mod failover;
mod management;
mod publications;
mod pull;
mod receiver;
mod support;
mod traces;
mod webhooks;
