//! `phalanx token new`: generates an API token and its `[[tokens]]` entry for the policy file.
//!
//! Standard output gets the token and nothing else, so that it can be redirected into a file.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::{Args, Subcommand};
use jiff::Timestamp;
use phalanx_actors::text::encode_like;
use phalanx_auth::is_valid_principal;
use phalanx_auth::policy::{self, Policy, PolicyError};
use phalanx_base::util::privacy;
use ring::rand::{SecureRandom as _, SystemRandom};
use toml_edit::{Array, InlineTable, Value};

use super::output;

/// Lets secret scanners recognise a token.
const PREFIX: &str = "phx_";

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a new token, and add its hash to a policy file or show the block to add
    New(New),
}

#[derive(Debug, Args)]
struct New {
    /// The principal, which is stored with events and replaces {subject} in permissions
    #[arg(long, value_name = "NAME", default_value = "unnamed", value_parser = name)]
    name: String,
    /// A role of the policy file; repeat it or separate several with commas
    #[arg(
        long = "role",
        alias = "roles",
        value_name = "ROLE",
        value_delimiter = ','
    )]
    roles: Vec<String>,
    /// A value for {claim:NAME} in permissions; repeat it for more claims or values
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = claim)]
    claims: Vec<(String, String)>,
    /// Expiry: a date, or a time such as 2030-01-01T00:00:00Z
    #[arg(long, value_name = "TIME", value_parser = expiry)]
    expires: Option<Timestamp>,
    /// The policy file to append the token's entry to; without it, the entry goes to standard error
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
enum TokenError {
    #[error("the policy file was not changed, because it would be invalid: {0}")]
    Policy(#[from] PolicyError),
    #[error("failed to append to {}: {source}", file.display())]
    Append { file: PathBuf, source: io::Error },
}

fn name(text: &str) -> Result<String, &'static str> {
    let name = is_valid_principal(text).then(|| text.to_owned());
    name.ok_or("expected 1 to 255 bytes without control characters")
}

fn claim(text: &str) -> Result<(String, String), &'static str> {
    let (claim, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name(claim.trim())?, name(value)?))
}

fn expiry(text: &str) -> Result<Timestamp, &'static str> {
    let time = policy::parse_expiry(text).filter(|time| *time > Timestamp::now());
    time.ok_or("expected a future date, or a time with an offset such as 2030-01-01T00:00:00Z")
}

impl Arguments {
    pub(super) fn run(self) -> ExitCode {
        let Action::New(new) = self.action;
        let token = match generate() {
            Ok(token) => token,
            Err(error) => return output::failed(&error),
        };
        let block = new.block(&token);
        let note = match &new.policy {
            None => format!("# Add this to the policy file of every node:\n{block}"),
            Some(file) => match append(file, &block) {
                Ok(()) => format!(
                    "Added the token's hash to {}. Copy that file to the other nodes.\n",
                    file.display()
                ),
                Err(error @ TokenError::Policy(_)) => return output::unusable(&error),
                Err(error) => return output::failed(&error),
            },
        };
        privacy::close_redirected_output();
        let code = output::result(format!("{token}\n").as_bytes());
        // Ignore a closed standard error: the token is already issued.
        io::stderr().write_all(note.as_bytes()).ok();
        code
    }
}

impl New {
    fn block(&self, token: &str) -> String {
        let name = Value::from(self.name.as_str());
        let sha256 = policy::hex(&policy::digest(token.as_bytes()));
        let roles: Array = self.roles.iter().map(|role| role.trim()).collect();
        let expires = self.expires.map(|time| format!("expires = {time}\n"));
        let expires = expires.unwrap_or_default();
        let claims = self.claims_line();
        format!(
            "[[tokens]]\nname = {name}\nsha256 = \"{sha256}\"\nroles = {roles}\n{claims}{expires}"
        )
    }

    fn claims_line(&self) -> String {
        if self.claims.is_empty() {
            return String::new();
        }
        let mut claims: BTreeMap<&str, Array> = BTreeMap::new();
        for (name, value) in &self.claims {
            claims.entry(name).or_default().push(value);
        }
        format!("claims = {}\n", InlineTable::from_iter(claims))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the system has no source of random numbers")]
pub(super) struct NoRandomness;

pub(super) fn generate() -> Result<String, NoRandomness> {
    let mut secret = [0; 32];
    SystemRandom::new()
        .fill(&mut secret)
        .or(Err(NoRandomness))?;
    Ok(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(secret)))
}

fn append(file: &Path, block: &str) -> Result<(), TokenError> {
    let text = policy::read(file)?;
    let gap = if text.ends_with('\n') { "\n" } else { "\n\n" };
    let addition = format!("{gap}{block}");
    Policy::parse(file, &format!("{text}{addition}"))?;
    let opened = OpenOptions::new().append(true).open(file);
    let written = opened.and_then(|mut opened| {
        opened.write_all(&encode_like(&std::fs::read(file)?, &addition))?;
        opened.sync_all()
    });
    written.map_err(|source| TokenError::Append {
        file: file.to_owned(),
        source,
    })
}
