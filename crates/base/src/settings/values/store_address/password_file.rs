//! Looks up a password in `~/.pgpass`, or in the file that `passfile` or `PGPASSFILE` names.
//!
//! sqlx's own lookup is not used, because it reads the file only once, matches sockets and the default
//! database differently from libpq, and logs malformed lines.
//!
//! Invariant: no error contains any text of the file.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use phalanx_actors::text::as_utf8;
use sqlx::postgres::PgConnectOptions;

/// The default socket directory on Linux. For a connection through it, libpq searches the password file for
/// the host `localhost`.
const DEFAULT_SOCKET_DIRECTORY: &str = "/var/run/postgresql";

/// The password files to search, and the connection to match.
#[derive(Debug, Clone)]
pub struct PasswordFile {
    /// The file that `passfile` or `PGPASSFILE` names, if any, and then `~/.pgpass`.
    paths: Vec<PathBuf>,
    /// The names of the server, the preferred one first.
    hosts: Vec<String>,
    port: String,
    database: String,
    user: String,
}

/// A password, and where it is from.
pub struct Password {
    pub text: String,
    pub origin: String,
}

/// Why there is no password.
#[derive(Debug, thiserror::Error)]
pub enum NoPassword {
    #[error("~/.pgpass cannot be read, because the home directory is unknown")]
    NoHome,
    #[error("{} cannot be read: {source}", path.display())]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{} is not a regular file", .0.display())]
    NotRegular(PathBuf),
    #[error("{} is ignored, because the group or others have access to it; use chmod 600", .0.display())]
    Exposed(PathBuf),
    #[error("{} has no line for {wanted}", path.display())]
    NoLine { path: PathBuf, wanted: String },
}

impl PasswordFile {
    pub(super) fn new(named: Option<PathBuf>, options: &PgConnectOptions) -> Self {
        let default = std::env::home_dir().map(|home| home.join(".pgpass"));
        let host = match options.get_socket() {
            Some(directory) => directory.to_string_lossy().replace('\0', "@"),
            None => options.get_host().trim_matches(['[', ']']).to_owned(),
        };
        let hosts = if host == DEFAULT_SOCKET_DIRECTORY {
            vec!["localhost".to_owned(), host]
        } else if host.starts_with(['/', '@']) {
            vec![host, "localhost".to_owned()]
        } else {
            vec![host]
        };
        let user = options.get_username();
        Self {
            paths: named.into_iter().chain(default).collect(),
            hosts,
            port: options.get_port().to_string(),
            database: options.get_database().unwrap_or(user).to_owned(),
            user: user.to_owned(),
        }
    }

    /// Returns the password from the first file that has one for this connection, rereading the files on every
    /// call. If none has, returns the first file's error.
    pub fn read(&self) -> Result<Password, NoPassword> {
        let results = self.paths.iter().map(|path| self.read_from(path));
        let found = results.reduce(|first, next| first.or_else(|error| next.or(Err(error))));
        found.unwrap_or(Err(NoPassword::NoHome))
    }

    fn read_from(&self, path: &Path) -> Result<Password, NoPassword> {
        let unreadable = |source| NoPassword::Unreadable {
            path: path.to_owned(),
            source,
        };
        let metadata = fs::metadata(path).map_err(unreadable)?;
        if !metadata.is_file() {
            return Err(NoPassword::NotRegular(path.to_owned()));
        }
        if metadata.permissions().mode() & 0o077 != 0 {
            return Err(NoPassword::Exposed(path.to_owned()));
        }
        let bytes = fs::read(path).map_err(unreadable)?;
        // Lines for other databases may be in any encoding.
        let bytes = as_utf8(&bytes);
        let text = String::from_utf8_lossy(&bytes);
        let found = self.hosts.iter().find_map(|host| {
            let wanted = [host, &self.port, &self.database, &self.user];
            let mut lines = (1_u64..).zip(text.lines());
            lines.find_map(|(number, line)| {
                let rest = wanted.iter().try_fold(line, |rest, w| skip_field(rest, w));
                Some((number, rest?))
            })
        });
        let Some((number, field)) = found else {
            let host = self.hosts.first().map_or("", String::as_str);
            return Err(NoPassword::NoLine {
                path: path.to_owned(),
                wanted: format!("{host}:{}:{}:{}", self.port, self.database, self.user),
            });
        };
        let mut origin = format!("line {number} of {}", path.display());
        // libpq ends the password at an unescaped `:`. Phalanx reads on, because existing files may rely on that.
        if field.matches(':').count() > field.matches("\\:").count() {
            origin += ", with an unescaped `:` read as part of the password";
        }
        Ok(Password {
            text: unescape(field),
            origin,
        })
    }
}

/// Returns `line` without its first field if that field is `*` or `value`, and `None` otherwise. Colons
/// within the field need no escaping.
fn skip_field<'a>(line: &'a str, value: &str) -> Option<&'a str> {
    if let Some(rest) = line.strip_prefix("*:") {
        return Some(rest);
    }
    let skip = |rest: &'a str, next: char| {
        let rest = rest.strip_prefix('\\').unwrap_or(rest);
        rest.strip_prefix(next)
    };
    value.chars().try_fold(line, skip)?.strip_prefix(':')
}

fn unescape(field: &str) -> String {
    let mut characters = field.chars();
    let next = || match characters.next()? {
        '\\' => characters.next().or(Some('\\')),
        plain => Some(plain),
    };
    std::iter::from_fn(next).collect()
}
