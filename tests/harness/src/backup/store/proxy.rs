//! Forwards the requests of a [`super::TestStore`] to Azurite.

use std::net::SocketAddr;

use super::Fault;
use super::bucket::PAGE_KEYS;
use super::server::{Received, Reply};
use crate::backup::azurite::Azurite;
use crate::http::Connection;

pub(super) struct Proxy {
    upstream: SocketAddr,
    sas_token: String,
}

impl Proxy {
    pub(super) fn new(azurite: &Azurite) -> Self {
        let url = azurite.administer(&["sas-url", "rwdl"]);
        let (_, token) = url.trim().split_once('?').expect("the URL has a token");
        Self {
            upstream: azurite.address,
            sas_token: token.to_owned(),
        }
    }

    /// Azurite checks the node's own signature. A fault that changes the request would invalidate that signature, so
    /// such a request is sent with a SAS token instead.
    pub(super) fn forward(&self, method: &str, received: &Received, fault: Option<Fault>) -> Reply {
        let (target, token) = (&received.target, &self.sas_token);
        let request = match (fault, method) {
            (Some(Fault::IgnoresIfNoneMatch), "PUT") => received
                .to_request(&format!("{target}?{token}"))
                .without("authorization")
                .without("if-none-match"),
            (Some(Fault::ShortPages), "LIST") => received
                .to_request(&format!("{target}&maxresults={PAGE_KEYS}&{token}"))
                .without("authorization"),
            _ => received.to_request(target),
        };
        match Connection::open(self.upstream).and_then(|mut it| it.send(&request)) {
            Ok(response) => Reply::from_response(response),
            Err(_) => Reply::error(502, "AzuriteUnreachable"),
        }
    }
}
