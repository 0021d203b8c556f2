//! Loads a node's settings and the files they name, with the same validation for `serve` and
//! `check-config`.
//!
//! Invariant: an unusable file is reported like an invalid value, with its key and origin. Problems with the TLS
//! and authentication files are reported together; the other checks stop at the first problem.

use std::io::{self, Write as _};
use std::path::Path;

use phalanx_auth::Authenticator;
use phalanx_backup::Store;
use phalanx_base::settings::{LoadedSettings, Settings, SettingsError, StandbySettings};
use phalanx_http::Inboxes;
use phalanx_net::otlp;
use phalanx_net::tls::{HttpsCertificate, TlsFiles};
use phalanx_outbox::{Sinks, SourceReaders, endpoints};

/// Loads the settings and checks the certificates, the policy and the key files.
pub(crate) fn load(file: Option<&Path>) -> Result<LoadedSettings, SettingsError> {
    check_files(Settings::load(file)?)
}

pub(crate) fn check_files(loaded: LoadedSettings) -> Result<LoadedSettings, SettingsError> {
    let files = TlsFiles::of(&loaded.settings.transport.tls);
    let mut found = files.map(|files| files.problems()).unwrap_or_default();
    found.extend(HttpsCertificate::load(&loaded.settings.http).err());
    let of_tls = found.iter().map(|error| (error.key(), error.to_string()));
    let of_auth = Authenticator::load(&loaded.settings.auth).err();
    loaded.refuse_for(of_tls.chain(of_auth.map(|error| (error.key(), error.to_string()))))?;
    let of_endpoints = endpoints::open(&loaded.settings.endpoints).err();
    loaded.refuse_for(of_endpoints.map(|error| (error.key(), error.to_string())))?;
    let of_sinks = Sinks::new(&loaded.settings.sinks).err();
    loaded.refuse_for(of_sinks.map(|error| (error.key(), error.to_string())))?;
    let of_readers = SourceReaders::new(&loaded.settings.sources).err();
    loaded.refuse_for(of_readers.map(|error| (error.key(), error.to_string())))?;
    for (name, section) in &loaded.settings.inboxes {
        let of_inbox = Inboxes::read_secrets(name, section).err();
        loaded.refuse_for(of_inbox.map(|error| (error.key(), error.to_string())))?;
    }
    let of_backup = Store::configured(&loaded.settings.backup).err();
    loaded.refuse_for(of_backup.map(|error| ("backup.url", error.to_string())))?;
    let of_source = Store::configured(&loaded.settings.standby.store()).err();
    loaded.refuse_for(of_source.map(|it| ("standby.from", StandbySettings::rename_keys(&it))))?;
    let of_tracing = otlp::check(&loaded.settings.tracing).err();
    loaded.refuse_for(of_tracing.map(|error| (error.key(), error.to_string())))?;
    Ok(loaded)
}

/// Writes a warning to standard error.
pub(crate) fn warn(warning: &str) {
    // Ignore write errors, so that a closed standard error does not stop the command.
    writeln!(io::stderr().lock(), "phalanx: warning: {warning}").ok();
}
