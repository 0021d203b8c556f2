//! Fuzz targets for the hand-written parsers that face a network.
//!
//! The parsers' source files are included by path under their own module names, so that RocksDB,
//! openraft and sqlx need not be compiled with instrumentation. `stand_ins` replaces the few types
//! that they import from heavier modules and do not parse.

#![allow(
    dead_code,
    unused_imports,
    reason = "only the parsers of the included files are called"
)]

// Resolves the included files' imports to this crate.
extern crate self as phalanx_base;
extern crate self as phalanx_net;

pub mod member_frames;
pub mod request_framing;
pub mod request_values;
mod stand_ins;

use self::base::*;
use self::cluster::*;
use self::http::*;
use self::net::*;

#[path = "../../../crates/base/src"]
mod base {
    pub(crate) mod http_values;
}

#[path = "../../../crates/cluster/src"]
mod cluster {
    pub(crate) mod protocol;
    pub(crate) mod membership {
        pub(crate) use crate::stand_ins as cache;
    }
}

#[path = "../../../crates/http/src"]
mod http {
    pub(crate) mod request {
        pub(crate) mod conditions;
        pub(crate) mod connection_state;
        pub(crate) mod framing;
        pub(crate) mod h2_streams;
        pub(crate) mod headers;
        pub(crate) mod limits;
        pub(crate) mod metadata;
        pub(crate) mod query;
        pub(crate) mod timer;
    }
    pub(crate) mod response {
        pub(crate) mod code;
        pub(crate) mod problem;
    }
    pub(crate) mod server {
        pub(crate) mod chunks;
        pub(crate) mod frames;
    }
}

#[path = "../../../crates/net/src"]
mod net {
    pub(crate) type NodeId = u64;
    pub(crate) use crate::stand_ins as leader_cache;
    pub(crate) mod status;
    pub(crate) mod handshake {
        pub(crate) mod frame;
    }
    pub(crate) mod rpc {
        pub(crate) use crate::stand_ins as transport;
    }
}

#[path = "../../../crates/base/src/util"]
mod util {
    pub(crate) mod duration;
}

#[path = "../../../crates/base/src/settings"]
mod settings {
    pub(crate) use self::sections::http::HttpSettings;
    pub(crate) mod declaration;
    mod sections {
        pub(crate) mod http;
    }
    pub(crate) mod values {
        pub(crate) mod public_url;
        pub(crate) mod roles;
        pub(crate) mod web_origin;
    }
}
