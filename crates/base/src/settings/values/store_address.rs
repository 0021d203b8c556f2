//! Parses the address of the read-model store: `sqlite` or a PostgreSQL URL.
//!
//! Unknown parameters are rejected, because a misspelt one would otherwise be ignored.
//!
//! Invariant: neither errors nor `Debug` output contain any part of the text, which may hold a
//! password.

mod parameters;
pub mod password_file;
mod uri;

use std::fmt;

use sqlx::postgres::PgConnectOptions;

use self::parameters::PostgresUrl;
use self::password_file::PasswordFile;

/// The store that holds the read models: SQLite or a PostgreSQL database.
#[derive(Clone)]
pub enum StoreAddress {
    /// A file in the data directory.
    Sqlite,
    /// A database that nodes share.
    Postgres(Box<PgConnectOptions>),
}

impl fmt::Debug for StoreAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sqlite => "Sqlite",
            Self::Postgres(_) => "Postgres(..)",
        })
    }
}

impl StoreAddress {
    /// Parses `sqlite` or a PostgreSQL URL.
    ///
    /// # Errors
    /// The text is invalid. The message never quotes it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        if text == "sqlite" {
            return Ok(Self::Sqlite);
        }
        if !text.starts_with("postgres://") && !text.starts_with("postgresql://") {
            return Err("it must be \"sqlite\" or begin with postgres:// or postgresql://");
        }
        let url = PostgresUrl::parse(text)?;
        let options = match url.password_file.map(|file| file.read()) {
            Some(Ok(password)) => url.options.password(&password.text),
            _ => url.options,
        };
        Ok(Self::Postgres(Box::new(options)))
    }

    /// The name of the database, which defaults to the user name; `None` for SQLite.
    #[doc(hidden)]
    pub fn database(&self) -> Option<&str> {
        match self {
            Self::Sqlite => None,
            Self::Postgres(server) => Some(server.get_database().unwrap_or(server.get_username())),
        }
    }

    /// The password file to read for each connection; `None` if the URL or `PGPASSWORD` supplies a
    /// password.
    #[doc(hidden)]
    pub fn password_file(text: &str) -> Option<PasswordFile> {
        if text == "sqlite" {
            return None;
        }
        PostgresUrl::parse(text).ok()?.password_file
    }

    /// Warnings about parts of the setting or of the `PG*` environment variables that are not enforced.
    #[doc(hidden)]
    pub fn warnings(text: &str) -> Vec<String> {
        if text == "sqlite" {
            return Vec::new();
        }
        PostgresUrl::parse(text).map_or_else(|_| Vec::new(), |url| url.warnings)
    }

    /// The address with its password masked.
    #[must_use]
    pub fn shown(text: &str) -> String {
        if Self::parse(text).is_err() {
            return "(not shown)".to_owned();
        }
        let (head, parameters) = uri::split_query(text);
        let head = match head.split_once("://") {
            Some((scheme, rest)) => match rest.rsplit_once('@') {
                Some((user, host)) => {
                    let name = user.split(':').next().unwrap_or_default();
                    let hidden = if user.contains(':') { ":***" } else { "" };
                    format!("{scheme}://{name}{hidden}@{host}")
                }
                None => head.to_owned(),
            },
            None => head.to_owned(),
        };
        let kept: Vec<String> = parameters
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| match pair.split_once('=') {
                Some(("password", _)) => "password=***".to_owned(),
                _ => pair.to_owned(),
            })
            .collect();
        if kept.is_empty() {
            head
        } else {
            format!("{head}?{}", kept.join("&"))
        }
    }
}

/// The PostgreSQL schema of read models.
pub const SCHEMA: &str = "phalanx";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_of_an_address_has_no_password() {
        for (text, shown) in [
            ("sqlite", "sqlite"),
            ("postgres://h/d", "postgres://h/d"),
            ("postgres://u@h/d", "postgres://u@h/d"),
            ("postgres://u:s3cret@h:1/d", "postgres://u:***@h:1/d"),
            ("postgres://u:s3@cret@h:1/d", "postgres://u:***@h:1/d"),
            (
                "postgresql://h/d?user=u&password=s3cret&sslmode=require",
                "postgresql://h/d?user=u&password=***&sslmode=require",
            ),
            ("postgres://u:s3?cr#et@h/d", "postgres://u:***@h/d"),
            (
                "postgresql://u:s3cret@/d?host=/run/dir",
                "postgresql://u:***@/d?host=/run/dir",
            ),
            (
                "postgres://h:1?password=s3@cret",
                "postgres://h:1?password=***",
            ),
            ("postgres://h?pasword=s3@cret", "(not shown)"),
            ("postgres://u:s3/cret@h/d", "(not shown)"),
            ("postgres://u:s3cret@h:x/d", "(not shown)"),
            ("postgres://u:s3cret@h/d?pasword=s3cret", "(not shown)"),
            ("s3cret", "(not shown)"),
        ] {
            assert_eq!(StoreAddress::shown(text), shown, "{text}");
        }
    }

    #[test]
    fn what_is_no_address_is_refused_without_being_told() {
        for text in [
            "",
            "SQLite",
            "s3cret",
            "mysql://u:s3cret@h/d",
            "postgres://u:s3cret@h:99999/d",
            "postgres://u:s3cret@[h/d",
            "postgres://u:s3cret@h/d?sslmode=s3cret",
            "postgres://u:s3cret@h/d?sslmode",
            "postgres://u:s3cret@h/d?pasword=s3cret",
            "postgres://u:s3cret@h/d?port=s3cret",
        ] {
            let error = StoreAddress::parse(text).unwrap_err();
            assert!(!error.contains("s3"), "{text}: {error}");
        }
        let address = StoreAddress::parse("postgres://u:s3cret@h/d").unwrap();
        assert!(!format!("{address:?}").contains("s3"));
    }
}
