//! Loads a node's settings and the files they name, with the same validation for `serve` and
//! `check-config`.
//!
//! Invariant: an unusable file is reported like an invalid value, with its key and origin, and all of them at once.

use std::fmt::Display;
use std::io::{self, Write as _};
use std::path::Path;

use phalanx_auth::Authenticator;
use phalanx_backup::Store;
use phalanx_base::settings::{LoadedSettings, Settings, SettingsError, StandbySettings};
use phalanx_inbox::Inboxes;
use phalanx_net::otlp;
use phalanx_net::tls::{HttpsCertificate, TlsFiles};
use phalanx_outbox::{Sinks, SourceReaders, endpoints};

use crate::node::builder::exposure::Exposure;

/// Loads the settings and checks the certificates, the policy and the key files.
pub(crate) fn load(file: Option<&Path>) -> Result<LoadedSettings, SettingsError> {
    check_files(Settings::load(file)?)
}

/// Like [`load`], for a node that will listen.
pub(crate) fn load_for_serving(file: Option<&Path>) -> Result<LoadedSettings, SettingsError> {
    let loaded = Settings::load(file)?;
    let mut found = file_problems(&loaded.settings);
    found.extend(Exposure::find(&loaded.settings).map(|it| problem(it.key(), &it)));
    loaded.refuse_for(found)?;
    Ok(loaded)
}

pub(crate) fn check_files(loaded: LoadedSettings) -> Result<LoadedSettings, SettingsError> {
    loaded.refuse_for(file_problems(&loaded.settings))?;
    Ok(loaded)
}

/// A key and what is wrong with it.
pub(crate) fn problem(key: impl Into<String>, error: &dyn Display) -> (String, String) {
    (key.into(), error.to_string())
}

fn file_problems(settings: &Settings) -> Vec<(String, String)> {
    let files = TlsFiles::of(&settings.transport.tls);
    let mut of_tls = files.map(|files| files.problems()).unwrap_or_default();
    of_tls.extend(HttpsCertificate::load(&settings.http).err());
    let mut found = Vec::from_iter(of_tls.iter().map(|it| problem(it.key(), it)));
    let of_auth = Authenticator::load(&settings.auth).err();
    found.extend(of_auth.map(|it| problem(it.key(), &it)));
    let of_endpoints = endpoints::open(&settings.endpoints).err();
    found.extend(of_endpoints.map(|it| problem(it.key(), &it)));
    let of_sinks = Sinks::new(&settings.sinks).err();
    found.extend(of_sinks.map(|it| problem(it.key(), &it)));
    let of_readers = SourceReaders::new(&settings.sources).err();
    found.extend(of_readers.map(|it| problem(it.key(), &it)));
    for (name, section) in &settings.inboxes {
        let of_inbox = Inboxes::read_secrets(name, section).err();
        found.extend(of_inbox.map(|it| problem(it.key(), &it)));
    }
    let of_backup = Store::configured(&settings.backup).err();
    found.extend(of_backup.map(|it| problem("backup.url", &it)));
    let of_source = Store::configured(&settings.standby.store()).err();
    found.extend(of_source.map(|it| problem("standby.from", &StandbySettings::rename_keys(&it))));
    let of_tracing = otlp::check(&settings.tracing).err();
    found.extend(of_tracing.map(|it| problem(it.key(), &it)));
    found
}

/// Writes a warning to standard error.
pub(crate) fn warn(warning: &str) {
    // Ignore write errors, so that a closed standard error does not stop the command.
    writeln!(io::stderr().lock(), "phalanx: warning: {warning}").ok();
}
