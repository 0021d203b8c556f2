//! Listens for the signals that stop a node, and for SIGHUP.
//!
//! Invariant: after [`Signals::listen`], none of these signals terminates the process by itself,
//! and none is lost before it is polled.

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::reload::SettingsFile;

/// SIGTERM, SIGINT and SIGHUP.
#[derive(Debug)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    /// The settings to reload on SIGHUP, or `None` if the application loads its own.
    settings: Option<Box<SettingsFile>>,
}

impl Signals {
    /// Installs the signal handlers.
    ///
    /// # Errors
    /// When the system refuses to install a handler.
    pub(crate) fn listen(settings: Option<Box<SettingsFile>>) -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            settings,
        })
    }

    /// Waits for SIGTERM or SIGINT, and returns its name. Meanwhile, reloads the settings on each SIGHUP. Safe to
    /// cancel.
    pub(crate) async fn next(&mut self) -> &'static str {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.interrupt.recv() => return "SIGINT",
                Some(()) = self.hangup.recv() => match &self.settings {
                    Some(settings) => settings.reload(),
                    None => tracing::info!("SIGHUP: this program has no settings file to reload"),
                },
            }
        }
    }
}
