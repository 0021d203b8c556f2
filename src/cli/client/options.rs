//! The token, the CA certificate and the drill's header with which CLI commands connect to a node. They are process-wide settings.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, ValueHint};
use http::HeaderValue;
use parking_lot::Mutex;
use phalanx_base::util::text_file;
use phalanx_net::http_client::HttpClientError;

/// The environment variable that holds the token. There is no equivalent flag, because other users can see command
/// lines.
const TOKEN_VARIABLE: &str = "PHALANX_TOKEN";

static INSTALLED: Mutex<Option<ClientOptions>> = Mutex::new(None);

/// The options that every command takes.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Connecting to a node", about = None, long_about = None)]
pub(crate) struct ClientOptions {
    /// File with the bearer token; without it, the variable PHALANX_TOKEN holds the token
    #[arg(long, global = true, value_name = "FILE", env = "PHALANX_TOKEN_FILE")]
    #[arg(value_hint = ValueHint::FilePath)]
    token_file: Option<OsString>,
    /// CA of the node's HTTPS certificate, in PEM; defaults to the system's CAs
    #[arg(
        long,
        alias = "ca-file",
        global = true,
        value_name = "FILE",
        env = "PHALANX_CA"
    )]
    #[arg(value_hint = ValueHint::FilePath)]
    ca: Option<OsString>,
    /// Send the header without which a standby that was promoted with --drill gives no data
    #[arg(long, global = true)]
    in_drill: bool,
    /// The cached token header. The token file may be a pipe, so it is read only once.
    #[arg(skip)]
    authorization: Option<HeaderValue>,
}

/// Why the options cannot be used. No variant contains the token, so these errors are safe to print.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OptionsError {
    #[error("failed to read the token file {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{origin} must hold one token: a single word of visible ASCII characters")]
    Malformed { origin: String },
    #[error(transparent)]
    Ca(#[from] HttpClientError),
}

impl ClientOptions {
    /// Options that use `token` and ignore the environment.
    pub(crate) fn with_token(token: &str) -> Self {
        Self {
            authorization: bearer(token),
            ..Self::default()
        }
    }

    /// Applies the options to all later requests.
    pub(crate) fn install(self) {
        *INSTALLED.lock() = Some(self);
    }

    fn read_token(&self) -> Result<Option<HeaderValue>, OptionsError> {
        let (text, origin) = match given(self.token_file.as_ref()) {
            Some(file) => {
                let text = text_file::read(&file).map_err(|source| {
                    let file = file.clone();
                    OptionsError::Unreadable { file, source }
                })?;
                (text, file.display().to_string())
            }
            None => match std::env::var_os(TOKEN_VARIABLE).filter(|text| !text.is_empty()) {
                // It may hold a file's bytes. What does not decode is refused below, as an empty token.
                Some(text) => (
                    phalanx_actors::text::decode(text.as_encoded_bytes()).unwrap_or_default(),
                    TOKEN_VARIABLE.to_owned(),
                ),
                None => return Ok(None),
            },
        };
        let token = text.trim();
        let token = token.trim_matches(['"', '\'']);
        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        let is_word = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
        let value = bearer(token).filter(|_| is_word);
        value.map(Some).ok_or(OptionsError::Malformed { origin })
    }
}

fn bearer(token: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The value of `Authorization`, if a token was given.
pub(crate) fn authorization() -> Result<Option<HeaderValue>, OptionsError> {
    let mut installed = INSTALLED.lock();
    let Some(options) = installed.as_mut() else {
        return Ok(None);
    };
    if options.authorization.is_none() {
        options.authorization = options.read_token()?;
    }
    Ok(options.authorization.clone())
}

/// The value of `Authorization` for a second cluster, whose token is in `file`.
pub(crate) fn authorization_from(file: &Path) -> Result<Option<HeaderValue>, OptionsError> {
    let options = ClientOptions {
        token_file: Some(file.as_os_str().to_owned()),
        ..ClientOptions::default()
    };
    options.read_token()
}

/// The name and value of the header that a drill asks for, if `--in-drill` was given.
pub(crate) fn drill_header() -> Option<(&'static str, &'static str)> {
    let is_in_drill = INSTALLED.lock().as_ref()?.in_drill;
    is_in_drill.then_some(("Phalanx-Drill", "true"))
}

/// The CA file, if one was given.
pub(crate) fn ca_file() -> Option<PathBuf> {
    given(INSTALLED.lock().as_ref()?.ca.as_ref())
}

/// Treats an empty path, as from an empty environment variable, as unset.
fn given(path: Option<&OsString>) -> Option<PathBuf> {
    path.filter(|path| !path.is_empty()).map(PathBuf::from)
}
