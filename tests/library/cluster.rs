//! Clusters of standard nodes in which this test binary acts as one member.

mod canary;
mod tls;
