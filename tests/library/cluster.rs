//! Stock nodes beside a member that this binary plays.

mod canary;
mod tls;
