//! Stream tickets: short-lived stand-ins for a bearer token, for clients that cannot set request headers.
//!
//! A ticket consists of a random key and the id of the node that issued it. That node keeps the token in memory,
//! encrypted with the key, and forgets the key. Redeeming a ticket decrypts the token, which is then authenticated
//! like any other, so a ticket never outlives its token.
//!
//! Invariant: without the ticket, the token cannot be recovered from anything that a node stores or forwards.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use tokio::time::Instant;

use super::policy::{digest, hex};
use super::usage::{Exhausted, Holder, Permit, Pools, Resource};

/// A short-lived stand-in for a bearer token. It does not implement `Debug`, so that it cannot be logged.
pub struct StreamTicket {
    /// The node that issued it.
    pub node: u64,
    key: [u8; 32],
}

impl StreamTicket {
    pub const PREFIX: &'static str = "pst_";
    /// How long a ticket is valid.
    pub const LIFETIME: Duration = Duration::from_secs(60);

    pub fn generate(node: u64) -> Self {
        let key = rand::random();
        Self { node, key }
    }

    pub fn parse(text: &str) -> Option<Self> {
        let (node, key) = text.strip_prefix(Self::PREFIX)?.split_once('_')?;
        Some(Self {
            node: node.parse().ok()?,
            key: URL_SAFE_NO_PAD.decode(key).ok()?.try_into().ok()?,
        })
    }

    /// The text for the client, which needs no escaping in a URL.
    pub fn text(&self) -> String {
        let key = URL_SAFE_NO_PAD.encode(self.key);
        format!("{}{}_{key}", Self::PREFIX, self.node)
    }

    /// The id under which the issuing node stores the token.
    pub fn id(&self) -> String {
        hex(&digest(&self.key))
    }

    /// The token, encrypted for this ticket.
    pub fn seal(&self, token: &str) -> Option<Bytes> {
        let (cipher, nonce) = self.cipher()?;
        let mut bytes = token.as_bytes().to_vec();
        let sealed = cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes);
        sealed.ok().map(|()| bytes.into())
    }

    /// The reverse of [`Self::seal`].
    pub fn open(&self, sealed: &[u8]) -> Option<String> {
        let (cipher, nonce) = self.cipher()?;
        let mut bytes = sealed.to_vec();
        let token = cipher.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
        String::from_utf8(token.to_vec()).ok()
    }

    /// Returns the ticket's cipher and nonce. Each key encrypts only one message, so a constant nonce is safe.
    fn cipher(&self) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.key).ok()?;
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        Some((LessSafeKey::new(key), nonce))
    }
}

/// The encrypted tokens of the tickets that this node has issued.
#[derive(Debug, Default)]
pub struct TicketStore(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    sealed: HashMap<String, Bytes>,
    /// Oldest first.
    expiries: VecDeque<(Instant, String, Permit)>,
}

impl TicketStore {
    /// Keeps an encrypted token for [`StreamTicket::LIFETIME`].
    pub fn insert(
        &self,
        id: String,
        sealed: Bytes,
        pools: &Pools,
        holder: Holder<'_>,
    ) -> Result<(), Exhausted> {
        let mut entries = self.unexpired();
        let permit = pools.take(Resource::Tickets, holder)?;
        let expires = Instant::now() + StreamTicket::LIFETIME;
        entries.expiries.push_back((expires, id.clone(), permit));
        entries.sealed.insert(id, sealed);
        Ok(())
    }

    /// Returns a ticket's encrypted token. The ticket stays valid, because a browser's `EventSource` reconnects
    /// with the same URL.
    pub fn get(&self, id: &str) -> Option<Bytes> {
        self.unexpired().sealed.get(id).cloned()
    }

    fn unexpired(&self) -> MutexGuard<'_, Entries> {
        let mut entries = self.0.lock();
        let Entries { sealed, expiries } = &mut *entries;
        let now = Instant::now();
        let expired = expiries.partition_point(|(expires, ..)| *expires <= now);
        for (_, id, _) in expiries.drain(..expired) {
            sealed.remove(&id);
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use phalanx_base::settings::Settings;

    use super::*;
    use crate::usage::tests::backend;

    #[test]
    fn only_its_own_ticket_opens_a_token() {
        let ticket = StreamTicket::generate(7);
        let sealed = ticket.seal("the-token").unwrap();
        assert!(!String::from_utf8_lossy(&sealed).contains("the-token"));
        let sent = StreamTicket::parse(&ticket.text()).unwrap();
        assert_eq!((sent.node, sent.id()), (7, ticket.id()));
        assert_eq!(sent.open(&sealed).as_deref(), Some("the-token"));
        assert_eq!(StreamTicket::generate(7).open(&sealed), None);
    }

    #[tokio::test(start_paused = true)]
    async fn tickets_are_bounded_and_expire_after_a_minute() {
        let (store, pools) = (TicketStore::default(), Pools::new(&Settings::default()));
        let usage = Arc::default();
        let insert = |id: &u32| {
            let inserted = store.insert(id.to_string(), Bytes::new(), &pools, backend(&usage));
            inserted.is_ok()
        };
        assert_eq!((0..20_000).take_while(insert).count(), 8000);
        tokio::time::advance(Duration::from_secs(59)).await;
        assert!(store.get("0").is_some());
        tokio::time::advance(Duration::from_secs(1)).await;
        assert!(store.get("0").is_none());
        assert_eq!((0..20_000).take_while(insert).count(), 8000);
    }
}
