//! Refuses ports beyond loopback that anybody could use, unless a setting says that this is meant.

use std::net::SocketAddr;

use phalanx_base::settings::Settings;

use crate::node::members;

/// A port that would be open to the network without protection.
#[derive(Debug, thiserror::Error)]
pub enum Exposure {
    #[error(
        "`http.listen` = {0} is beyond loopback, where every client could read, write and operate everything; set \
         auth.policy_file, or if that is meant, add the line `open = true` under [auth] (PHALANX__AUTH__OPEN=true)"
    )]
    Clients(SocketAddr),
    #[error(
        "`cluster.listen` = {0} is beyond loopback, where every process could act as a member and read or change \
         all data; set [transport.tls] on all members, or if that is meant, add the line `plaintext = true` under \
         [transport] (PHALANX__TRANSPORT__PLAINTEXT=true)"
    )]
    Members(SocketAddr),
}

impl Exposure {
    /// Every such port of a node with these settings.
    pub(crate) fn find(settings: &Settings) -> impl Iterator<Item = Self> {
        let is_exposed = |address: SocketAddr| !address.ip().to_canonical().is_loopback();
        let (auth, transport) = (&settings.auth, &settings.transport);
        let (clients, members) = (settings.http.listen, settings.cluster.listen);
        let is_open = is_exposed(clients) && !auth.is_on() && !auth.open;
        let is_plain = is_exposed(members)
            && !transport.tls.is_on()
            && !transport.plaintext
            && members::will_listen(settings);
        let clients = is_open.then_some(Self::Clients(clients));
        clients
            .into_iter()
            .chain(is_plain.then_some(Self::Members(members)))
    }

    pub(crate) fn key(&self) -> &'static str {
        match self {
            Self::Clients(_) => "http.listen",
            Self::Members(_) => "cluster.listen",
        }
    }
}
