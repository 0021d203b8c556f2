//! Turns a PostgreSQL URL and the `PG*` environment variables into sqlx's options, by libpq's rules.
//!
//! sqlx knows few of the parameters that providers put into URLs, and interprets `sslmode` less strictly than
//! libpq. Invariant: no error or warning contains a value from the URL.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr as _;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use sqlx::postgres::{PgConnectOptions, PgSslMode};

use super::password_file::PasswordFile;
use super::uri::{self, SEVERAL_HOSTS};

/// Parameters that sqlx applies as they are.
const PASSED_ON: [&str; 6] = [
    "application_name",
    "dbname",
    "options",
    "sslcert",
    "sslkey",
    "user",
];

/// Parameters that this module interprets itself, instead of passing them to sqlx in a URL.
const APPLIED: [&str; 6] = [
    "host",
    "hostaddr",
    "passfile",
    "password",
    "port",
    "sslrootcert",
];

/// Parameters that only affect the TLS mode.
const TLS_MODE: [&str; 4] = ["requiressl", "ssl", "sslaccept", "sslmode"];

/// Tuning and labelling parameters of other clients, which are safe to ignore.
const IGNORED: [&str; 20] = [
    "client_encoding",
    "connection_limit",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "keepalives",
    "keepalives_count",
    "keepalives_idle",
    "keepalives_interval",
    "krbsrvname",
    "load_balance_hosts",
    "pool_timeout",
    "socket_timeout",
    "sslcompression",
    "sslnegotiation",
    "statement_cache_size",
    "supa",
    "tcp_user_timeout",
    "uselibpqcompat",
    "workaround",
];

/// A parameter that is accepted but cannot be enforced.
struct Unenforced {
    name: &'static str,
    /// The environment variable that libpq reads if the URL lacks the parameter.
    variable: Option<&'static str>,
    /// Values that need no warning, because the driver already behaves as they ask.
    satisfied: &'static [&'static str],
    instead: &'static str,
}

const UNENFORCED: [Unenforced; 11] = [
    Unenforced {
        name: "channel_binding",
        variable: Some("PGCHANNELBINDING"),
        satisfied: &["disable", "prefer"],
        instead: "the driver has no channel binding; only sslmode=verify-full or verify-ca \
                  authenticates the server",
    },
    Unenforced {
        name: "connect_timeout",
        variable: Some("PGCONNECT_TIMEOUT"),
        satisfied: &["5"],
        instead: "connection attempts time out after 5 seconds and are retried",
    },
    Unenforced {
        name: "gssencmode",
        variable: Some("PGGSSENCMODE"),
        satisfied: &["disable", "prefer"],
        instead: "the driver has no GSSAPI; sslmode decides whether the connection is encrypted with TLS",
    },
    Unenforced {
        name: "pgbouncer",
        variable: None,
        satisfied: &["false"],
        instead: "a connection pooler must be in session mode",
    },
    Unenforced {
        name: "require_auth",
        variable: Some("PGREQUIREAUTH"),
        satisfied: &[],
        instead: "the server chooses the authentication method",
    },
    Unenforced {
        name: "schema",
        variable: None,
        satisfied: &[super::SCHEMA],
        instead: "read models are always in the schema `phalanx`",
    },
    Unenforced {
        name: "service",
        variable: Some("PGSERVICE"),
        satisfied: &[],
        instead: "service files are not read",
    },
    Unenforced {
        name: "ssl_min_protocol_version",
        variable: Some("PGSSLMINPROTOCOLVERSION"),
        satisfied: &["TLSv1", "TLSv1.1", "TLSv1.2"],
        instead: "TLS 1.2 and 1.3 are accepted",
    },
    Unenforced {
        name: "sslcrl",
        variable: Some("PGSSLCRL"),
        satisfied: &[],
        instead: "certificates are not checked for revocation",
    },
    Unenforced {
        name: "sslsni",
        variable: Some("PGSSLSNI"),
        satisfied: &["1"],
        instead: "the host name is always sent in the TLS handshake",
    },
    Unenforced {
        name: "target_session_attrs",
        variable: Some("PGTARGETSESSIONATTRS"),
        satisfied: &["any"],
        instead: "only the URL's host is used, and it must be the primary",
    },
];

/// libpq parameters that cannot be ignored, with their error messages.
const REFUSED: [(&str, &str); 8] = [
    (
        "replication",
        "`replication` is not supported; read models need an ordinary session",
    ),
    (
        "requirepeer",
        "`requirepeer` is not supported; protect the socket's directory instead",
    ),
    (
        "service",
        "`service` is not supported; write the service's parameters into the URL",
    ),
    (
        "ssl_max_protocol_version",
        "`ssl_max_protocol_version` is not supported; TLS 1.2 and 1.3 are offered",
    ),
    (
        "sslcertmode",
        "`sslcertmode` is not supported; a certificate is sent if sslcert names one",
    ),
    (
        "sslcrl",
        "certificates cannot be checked for revocation; remove sslcrl",
    ),
    (
        "sslcrldir",
        "certificates cannot be checked for revocation; remove sslcrldir",
    ),
    (
        "sslpassword",
        "`sslpassword` is not supported; set sslkey to an unencrypted key",
    ),
];

const UNKNOWN_PARAMETER: &str = "the URL has a parameter that is misspelt or not supported; the usual ones are \
    application_name, dbname, host, hostaddr, options, passfile, password, port, sslcert, sslkey, sslmode, \
    sslrootcert and user";

pub(super) fn is_known(name: &str) -> bool {
    PASSED_ON.contains(&name)
        || APPLIED.contains(&name)
        || TLS_MODE.contains(&name)
        || IGNORED.contains(&name)
        || UNENFORCED.iter().any(|parameter| parameter.name == name)
        || REFUSED.iter().any(|(refused, _)| *refused == name)
}

/// Connection options, and warnings about parameters that are not enforced.
pub(crate) struct PostgresUrl {
    pub(super) options: PgConnectOptions,
    /// The file in which to look up the password, if the options have none.
    pub(super) password_file: Option<PasswordFile>,
    pub(super) warnings: Vec<String>,
}

impl PostgresUrl {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        // A secret that was made from a file often ends in a line break.
        let text = text.trim_end().replace(['\t', '\r', '\n'], "");
        let mut warnings = Vec::new();
        let parameters = Parameters::parse(&text, &mut warnings)?;
        let mut options = parameters.with_server(parameters.passed_on()?, &mut warnings)?;
        let mut password_file = None;
        if let Some(password) = parameters.get_nonempty("password", "PGPASSWORD") {
            options = options.password(&password);
        } else {
            let named = parameters.get_nonempty("passfile", "PGPASSFILE");
            password_file = Some(PasswordFile::new(named.map(PathBuf::from), &options));
        }
        let mut mode = parameters.ssl_mode()?;
        // PostgreSQL has no TLS on a Unix socket, and libpq ignores the mode there.
        if options.get_socket().is_some() || options.get_host().starts_with('/') {
            mode = PgSslMode::Disable;
        }
        warnings.extend(parameters.unenforced());
        let url = Self {
            options,
            password_file,
            warnings,
        };
        Ok(url.with_tls(mode, parameters.roots()))
    }

    /// Sets the TLS mode and the trusted root certificates. If `roots` is a file or PEM text, `tls_relay` trusts
    /// only those certificates. Otherwise any verifying mode becomes `verify-full` against the system's roots.
    fn with_tls(mut self, mode: PgSslMode, roots: Roots) -> Self {
        use PgSslMode::{Disable, Require, VerifyCa, VerifyFull};
        let mode = match (mode, &roots) {
            (Disable, _) => Disable,
            // Anybody can get a certificate that the system's roots accept, so the host name must be checked too.
            (_, Roots::System) | (VerifyCa, Roots::Unset) => VerifyFull,
            (Require, Roots::File(file)) if !file.exists() => {
                self.warnings.push(
                    "the file that `sslrootcert` names does not exist, so sslmode=require does not \
                     verify the server"
                        .to_owned(),
                );
                Require
            }
            (Require, Roots::File(_) | Roots::Pem(_)) => VerifyCa,
            (mode, _) => mode,
        };
        let options = self.options.ssl_mode(mode);
        self.options = match roots {
            Roots::File(file) => options.ssl_root_cert(file),
            Roots::Pem(pem) => options.ssl_root_cert_from_pem(pem.into_bytes()),
            Roots::System | Roots::Unset => options.ssl_root_cert_from_pem(Vec::new()),
        };
        self
    }
}

/// Which certificate authorities are trusted.
enum Roots {
    Unset,
    System,
    File(PathBuf),
    /// sqlx lets `PGSSLROOTCERT` hold the certificates themselves.
    Pem(String),
}

/// Decoded (name, value) pairs. Query parameters come last, so they override the URL's other parts.
struct Parameters<'a>(Vec<(&'a str, String)>);

impl<'a> Parameters<'a> {
    fn parse(text: &'a str, warnings: &mut Vec<String>) -> Result<Self, &'static str> {
        let (head, query) = uri::split_query(text);
        let mut parameters: Vec<(&'a str, String)> = uri::parse_head(head)?;
        parameters.retain(|(_, value)| !value.is_empty());
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if let Some((_, refusal)) = REFUSED.iter().find(|(refused, _)| *refused == name) {
                return Err(refusal);
            }
            if !is_known(name) {
                return Err(UNKNOWN_PARAMETER);
            }
            // Read `+` as a space: some clients encode spaces that way, and existing settings may rely on it.
            if value.contains('+') && !["application_name", "options"].contains(&name) {
                warnings.push(format!(
                    "a `+` in `{name}` is read as a space, unlike in psql; write %2B for a plus"
                ));
            }
            parameters.push((name, uri::decode(&value.replace('+', " "))?));
        }
        Ok(Self(parameters))
    }

    /// The last value of a parameter, or else that of the environment variable.
    fn get(&self, name: &str, variable: Option<&str>) -> Option<String> {
        match self.0.iter().rfind(|(found, _)| *found == name) {
            Some((_, value)) => Some(value.clone()),
            None => std::env::var(variable?).ok().filter(|v| !v.is_empty()),
        }
    }

    /// Like [`Self::get`], but returns `None` for an empty value, so that the default applies.
    fn get_nonempty(&self, name: &str, variable: &str) -> Option<String> {
        self.get(name, Some(variable)).filter(|v| !v.is_empty())
    }

    /// Builds sqlx's options from the `PASSED_ON` parameters. They are passed as a URL, because sqlx accepts the
    /// `options` parameter in no other way. The URL's empty password stops sqlx from reading a password file.
    fn passed_on(&self) -> Result<PgConnectOptions, &'static str> {
        let mut url = "postgres:///?password=".to_owned();
        for (name, value) in &self.0 {
            if PASSED_ON.contains(name) && !value.is_empty() {
                url += &format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
            }
        }
        PgConnectOptions::from_str(&url).map_err(
            |_| "the value is not a URL of the form postgres://user:password@host:port/database",
        )
    }

    /// Sets the host or socket, and the port.
    fn with_server(
        &self,
        mut options: PgConnectOptions,
        warnings: &mut Vec<String>,
    ) -> Result<PgConnectOptions, &'static str> {
        if self.get("host", None).is_some_and(|h| h.contains(',')) {
            return Err(SEVERAL_HOSTS);
        }
        if let Some(port) = self.get("port", None).filter(|port| !port.is_empty()) {
            options = options.port(port.parse().map_err(|_| {
                "its port is not a number up to 65535; if the password contains a `/`, write it as %2F"
            })?);
        }
        if let Some(address) = self.get("hostaddr", None).filter(|a| !a.is_empty()) {
            let address = IpAddr::from_str(&address);
            options = options.hostaddr(address.map_err(|_| "its hostaddr is not an IP address")?);
        }
        let host = self.get_nonempty("host", "PGHOST");
        Ok(match (host, self.get_nonempty("hostaddr", "PGHOSTADDR")) {
            (Some(host), _) if !host.starts_with(['/', '@']) => options.host(&host),
            // Without a host, sqlx would prefer a local socket to `hostaddr`.
            (_, Some(address)) => options.host(&address),
            (Some(directory), None) => match directory.strip_prefix('@') {
                Some(name) => options.socket(format!("\0{name}")),
                None => options.socket(directory),
            },
            (None, None) if options.get_host().starts_with('/') => options,
            (None, None) => {
                warnings.push(
                    "the URL names no host and no default socket exists, so localhost is used over TCP; \
                     `host=/directory` selects a socket"
                        .to_owned(),
                );
                options.host("localhost")
            }
        })
    }

    fn unenforced(&self) -> Vec<String> {
        let warning = |parameter: &Unenforced| {
            let value = self.get(parameter.name, parameter.variable)?;
            let Unenforced { name, instead, .. } = parameter;
            (!parameter.satisfied.contains(&&*value))
                .then(|| format!("`{name}` is not enforced: {instead}"))
        };
        UNENFORCED.iter().filter_map(warning).collect()
    }

    /// Returns the mode from `sslmode`, or a stricter one if other parameters require it.
    fn ssl_mode(&self) -> Result<PgSslMode, &'static str> {
        let mode = self.get("sslmode", Some("PGSSLMODE"));
        let mode = match mode.map(|mode| mode.to_ascii_lowercase()).as_deref() {
            Some("disable") => return Ok(PgSslMode::Disable),
            // Treat `allow` as `prefer`, because sqlx's own `allow` never tries TLS.
            None | Some("allow" | "prefer") => PgSslMode::Prefer,
            // `no-verify` comes from node-postgres.
            Some("require" | "no-verify") => PgSslMode::Require,
            Some("verify-ca") => PgSslMode::VerifyCa,
            Some("verify-full") => PgSslMode::VerifyFull,
            Some(_) => {
                return Err(
                    "its sslmode (or PGSSLMODE) is not disable, allow, prefer, require, verify-ca or \
                     verify-full",
                );
            }
        };
        let is_set = |name, variable, off: &[&str]| {
            let value = self.get(name, variable);
            value.is_some_and(|value| !off.contains(&&*value))
        };
        let needs_encryption = is_set("ssl", None, &["false", "0"])
            || is_set("requiressl", Some("PGREQUIRESSL"), &["0"])
            || is_set(
                "channel_binding",
                Some("PGCHANNELBINDING"),
                &["disable", "prefer"],
            )
            || is_set("gssencmode", Some("PGGSSENCMODE"), &["disable", "prefer"]);
        Ok(match mode {
            // Prisma's way to ask for verification.
            _ if is_set("sslaccept", None, &["accept_invalid_certs"]) => PgSslMode::VerifyFull,
            PgSslMode::Prefer if needs_encryption => PgSslMode::Require,
            mode => mode,
        })
    }

    fn roots(&self) -> Roots {
        let named = self.get("sslrootcert", Some("PGSSLROOTCERT"));
        match named.filter(|named| !named.is_empty()) {
            Some(named) if named == "system" => Roots::System,
            Some(named) if named.trim_start().starts_with("-----BEGIN") => Roots::Pem(named),
            Some(named) => Roots::File(named.into()),
            None => std::env::home_dir()
                .map(|home| home.join(".postgresql/root.crt"))
                .filter(|file| file.exists())
                .map_or(Roots::Unset, Roots::File),
        }
    }
}
