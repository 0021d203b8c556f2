//! Reloads the certificates when their files change, and reports their expiry in logs and metrics.
//!
//! It skips files that other members would reject, and files that are still changing, since the
//! certificate and the key are written one after the other. Invariant: the credentials in use are
//! replaced atomically.

use std::sync::Arc;
use std::time::{Duration, Instant};

use phalanx_base::util::blocking;
use tokio::time::MissedTickBehavior;
use tokio_rustls::rustls::pki_types::UnixTime;

use super::credentials::Credentials;
use super::files::{Contents, TlsError};
use super::{Tls, diagnostics};
use crate::metrics;

/// How often the files are read. A change is loaded once two consecutive polls see the same contents.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long before expiry warnings begin, capped at a quarter of the certificate's lifetime.
const WARN_BEFORE_S: u64 = 14 * 24 * 3600;
const WARN_INTERVAL: Duration = Duration::from_secs(3600);

/// A poll's result: the contents' hash, or the read error.
type PollResult = Result<u64, String>;

/// The state between polls.
#[derive(Debug)]
struct Watched {
    seen: PollResult,
    /// The hash of the files in use.
    in_use: PollResult,
    /// Why the current certificate files failed to load. Loading is retried, because the certificate may become valid
    /// later, or the clock may be corrected.
    load_error: Option<String>,
    warned: Option<Instant>,
}

impl Tls {
    /// Reloads changed files until the future is dropped.
    pub async fn watch(self: Arc<Self>) {
        let content_hash = self.current().content_hash;
        let mut watched = Watched {
            seen: Ok(content_hash),
            in_use: Ok(content_hash),
            load_error: None,
            warned: None,
        };
        metrics::certificate_expiry().set(self.not_after() as f64);
        for outcome in ["loaded", "refused"] {
            metrics::certificate_loads(outcome).increment(0);
        }
        let mut looks = tokio::time::interval(POLL_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            let this = Arc::clone(&self);
            let looked = blocking::run(move || {
                this.poll_files(&mut watched);
                watched
            });
            watched = looked.await;
        }
    }

    fn poll_files(&self, watched: &mut Watched) {
        let read = self.files.read();
        let observed = read
            .as_ref()
            .map(Contents::content_hash)
            .map_err(TlsError::to_string);
        let before = std::mem::replace(&mut watched.seen, observed.clone());
        if observed == watched.in_use {
            watched.load_error = None;
        } else if observed == before {
            let load_error = self.take(read).err().map(|error| error.to_string());
            if load_error.is_none() {
                watched.in_use = observed;
            }
            if let Some(error) = load_error
                .as_ref()
                .filter(|_| load_error != watched.load_error)
            {
                metrics::certificate_loads("refused").increment(1);
                phalanx_base::error!(
                    %error,
                    "the changed certificate files cannot be used; the previous ones stay in use"
                );
            }
            watched.load_error = load_error;
        }
        self.warn(watched);
    }

    /// Validates and installs the new credentials.
    fn take(&self, read: Result<Contents, TlsError>) -> Result<(), TlsError> {
        let credentials = Credentials::new(&self.files, &read?)?;
        credentials.check(&self.name, &self.files)?;
        let until = diagnostics::format_time(credentials.not_after);
        metrics::certificate_expiry().set(credentials.not_after as f64);
        metrics::certificate_loads("loaded").increment(1);
        *self.current.write() = Arc::new(credentials);
        phalanx_base::info!(%until, "new connections use the new certificate");
        Ok(())
    }

    fn warn(&self, watched: &mut Watched) {
        let current = self.current();
        let life = current.not_after.saturating_sub(current.not_before);
        let left = current.not_after.saturating_sub(UnixTime::now().as_secs());
        if left > WARN_BEFORE_S.min(life / 4) {
            watched.warned = None;
            return;
        }
        if watched
            .warned
            .is_some_and(|at| at.elapsed() < WARN_INTERVAL)
        {
            return;
        }
        watched.warned = Some(Instant::now());
        let until = diagnostics::format_time(current.not_after);
        if left == 0 {
            phalanx_base::error!(
                %until,
                "the certificate of this node has expired; other members refuse new connections"
            );
        } else {
            phalanx_base::warn!(%until, "the certificate of this node expires soon; renew it");
        }
    }
}
