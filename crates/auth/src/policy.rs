//! Reads the policy file: roles, claims that are read from views, and the hashes of API tokens.
//!
//! All mistakes are reported at once, each with its line. No message repeats the value of `sha256`, because
//! someone may have pasted the token itself there.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt::{self, Write as _};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use phalanx_base::claim_source::ClaimSource;
use phalanx_base::util::text_file;
use serde_json::json;
use toml_edit::{Document, Item, TableLike, Value};

use super::caller::{Binding, is_valid_principal};
use super::overlap::{self, Pair};
use super::pattern::{BindError, Claims, PartKind, Pattern};
use super::permission::Grant;

/// The token whose hash was published in the 0.2.0 manual's example policy. It is never accepted.
const EXAMPLE_TOKEN: &str = "test";

/// Tokens that an attacker would try, besides a token's own name and roles.
const GUESSABLE_TOKENS: [&str; 10] = [
    "123456", "admin", "changeme", "demo", "dev", "example", "password", "phalanx", "secret",
    "token",
];

/// The name of both the principal and the role that a `phalanx dev` node uses to deploy modules to itself.
const DEPLOYER: &str = "phalanx dev";

/// A SHA-256 hash.
pub(crate) type Digest = [u8; 32];

pub fn digest(bytes: &[u8]) -> Digest {
    let mut digest = [0; 32];
    digest.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref());
    digest
}

pub fn hex(digest: &Digest) -> String {
    digest.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string cannot fail.
        write!(text, "{byte:02x}").ok();
        text
    })
}

/// An RFC 3339 timestamp, or a date, which stands for its start in UTC.
pub fn parse_expiry(text: &str) -> Option<Timestamp> {
    let text = text.trim();
    if text.len() > "2030-01-01".len() {
        return text.parse().ok();
    }
    let date: Date = text.parse().ok()?;
    Some(date.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Why a policy file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PolicyError {
    #[error("failed to read {}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{0}")]
    Invalid(Mistakes),
}

/// What is wrong with a file, by line.
#[derive(Debug)]
pub struct Mistakes {
    file: PathBuf,
    lines: Vec<(usize, String)>,
}

impl fmt::Display for Mistakes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (line, mistake)) in self.lines.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n  " };
            write!(f, "{separator}{}:{line}: {mistake}", self.file.display())?;
        }
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Role {
    pub(super) name: String,
    pub(super) grants: Vec<Grant>,
    /// Each grant's line number in the policy file.
    pub(super) lines: Vec<usize>,
    /// Requests per second, for each principal and node.
    pub(super) rate_limit: Option<u32>,
    /// Open streams, for each principal and node.
    pub(super) max_streams: Option<u32>,
    /// Whether the role's commands and erasures may have `at` or `delay`.
    pub(super) may_schedule: bool,
}

impl Role {
    /// Whether the role's grants depend on the caller.
    pub(super) fn is_personal(&self) -> bool {
        let mut patterns = self.grants.iter().flat_map(|grant| grant.patterns());
        patterns.any(Pattern::has_placeholder)
    }
}

#[derive(Debug)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) sha256: Digest,
    pub(super) roles: Vec<String>,
    pub(super) claims: Claims,
    pub(super) expires: Option<Timestamp>,
}

/// The contents of a valid policy file.
#[derive(Debug)]
pub struct Policy {
    pub(super) roles: BTreeMap<String, Arc<Role>>,
    /// The claims that are read from views, keyed by name, each with its line number in the policy file.
    pub(super) claims: BTreeMap<String, (usize, Arc<ClaimSource>)>,
    pub(super) tokens: Vec<Token>,
    /// The pairs of patterns that are meant to overlap.
    pub(super) allowed_overlaps: BTreeSet<Pair>,
    /// Warnings about tokens, by line.
    pub(super) warnings: Vec<(usize, String)>,
    /// The policy file's hash, used to check that all members have the same policy.
    pub(super) digest: Digest,
}

impl Policy {
    pub(super) fn load(file: &Path) -> Result<Self, PolicyError> {
        Self::parse(file, &read(file)?)
    }

    /// A hash of each role and of each name's tokens, by a label for people. It reveals nothing of a token's own hash.
    pub(super) fn fingerprints(&self) -> BTreeMap<String, String> {
        let mut parts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for (name, role) in &self.roles {
            let limits = json!([role.rate_limit, role.max_streams, role.may_schedule]);
            let grants = role.grants.iter().map(ToString::to_string);
            let entry = parts.entry(format!("the role `{name}`")).or_default();
            entry.extend(grants.chain([limits.to_string()]));
        }
        for token in &self.tokens {
            let roles: BTreeSet<&String> = token.roles.iter().collect();
            let expires = token.expires.map(Timestamp::as_second);
            let content = json!([hex(&token.sha256), roles, token.claims, expires]);
            let entry = parts.entry(format!("the token `{}`", token.name));
            entry.or_default().insert(content.to_string());
        }
        let hash = |parts: BTreeSet<String>| hex(&digest(json!(parts).to_string().as_bytes()));
        let parts = parts.into_iter();
        parts.map(|(label, parts)| (label, hash(parts))).collect()
    }

    /// Adds a token with this hash that may deploy modules.
    pub(super) fn with_deployer(mut self, sha256: Option<Digest>) -> Self {
        let Some(sha256) = sha256 else {
            return self;
        };
        let role = Role {
            name: DEPLOYER.to_owned(),
            grants: Grant::parse("deploy:*").into_iter().collect(),
            lines: vec![0],
            ..Role::default()
        };
        self.roles.insert(DEPLOYER.to_owned(), Arc::new(role));
        self.tokens.push(Token {
            name: DEPLOYER.to_owned(),
            sha256,
            roles: vec![DEPLOYER.to_owned()],
            claims: Claims::default(),
            expires: None,
        });
        self
    }

    /// Parses the text of a policy file. `file` is only named in error messages, and is not read.
    pub fn parse(file: &Path, text: &str) -> Result<Self, PolicyError> {
        let mut reader = Reader {
            text,
            mistakes: Vec::new(),
            policy: Self {
                roles: BTreeMap::new(),
                claims: BTreeMap::new(),
                tokens: Vec::new(),
                allowed_overlaps: BTreeSet::new(),
                warnings: Vec::new(),
                digest: digest(text.as_bytes()),
            },
        };
        reader.document();
        reader.mistakes.extend(overlap::mistakes(&reader.policy));
        if reader.mistakes.is_empty() {
            return Ok(reader.policy);
        }
        reader.mistakes.sort();
        Err(PolicyError::Invalid(Mistakes {
            file: file.to_owned(),
            lines: reader.mistakes,
        }))
    }

    /// Returns the `[claims.NAME]` definitions that these roles' permissions refer to.
    pub(super) fn claims_of(&self, roles: &[Arc<Role>]) -> Vec<Arc<ClaimSource>> {
        let grants = || roles.iter().flat_map(|role| &role.grants);
        let sources = self.claims.values().map(|(_, source)| source);
        let named = sources.filter(|source| grants().any(|it| it.names_claim(&source.name)));
        named.cloned().collect()
    }

    /// Looks up roles, without duplicates. Unknown names are ignored: JWTs list roles of other services.
    pub(super) fn roles_named(&self, names: &[impl AsRef<str>]) -> Vec<Arc<Role>> {
        let mut seen = HashSet::new();
        let names = names.iter().map(AsRef::as_ref);
        let known = names.filter_map(|name: &str| self.roles.get(name));
        known
            .filter(|role| seen.insert(role.name.clone()))
            .cloned()
            .collect()
    }
}

/// The text of a policy file.
pub fn read(file: &Path) -> Result<String, PolicyError> {
    text_file::read(file).map_err(|source| PolicyError::Unreadable {
        file: file.to_owned(),
        source,
    })
}

const CLAIM_FORM: &str = "each claim from a view must be a `[claims.NAME]` section";

type Span = Option<Range<usize>>;

struct Reader<'t> {
    text: &'t str,
    mistakes: Vec<(usize, String)>,
    policy: Policy,
}

impl Reader<'_> {
    fn line(&self, span: Span) -> usize {
        let before = self.text.get(..span.map_or(0, |span| span.start));
        before.unwrap_or(self.text).matches('\n').count() + 1
    }

    fn refuse(&mut self, span: Span, mistake: impl Into<String>) {
        self.mistakes.push((self.line(span), mistake.into()));
    }

    fn warn(&mut self, span: Span, warning: String) {
        let line = self.line(span);
        self.policy.warnings.push((line, warning));
    }

    fn document(&mut self) {
        let document = match Document::parse(self.text) {
            Ok(document) => document,
            Err(error) => return self.refuse(error.span(), error.message().replace('\n', ", ")),
        };
        let root = document.as_table();
        self.known_keys(
            root,
            &["roles", "tokens", "claims", "schedule", "allow_overlaps"],
        );
        let may_schedule = self.schedule(root).unwrap_or(false);
        let allowed_overlaps = self.value(
            root.get("allow_overlaps"),
            "`allow_overlaps` must list pairs of patterns, as in [[\"{subject}\", \"{claim:tenant}!*\"]]",
            |pairs| pairs.as_array()?.iter().map(read_pair).collect(),
        );
        self.policy.allowed_overlaps = allowed_overlaps.unwrap_or_default();
        if let Some(claims) = self.value(root.get("claims"), CLAIM_FORM, Item::as_table_like) {
            claims
                .iter()
                .for_each(|(name, claim)| self.claim(name, claim));
        }
        if let Some(roles) = root.get("roles") {
            match roles.as_table_like() {
                Some(roles) => roles
                    .iter()
                    .for_each(|(name, role)| self.role(name, role, may_schedule)),
                None => self.refuse(roles.span(), "each role must be a `[roles.NAME]` section"),
            }
        }
        let expected = "each token must be a `[[tokens]]` block";
        let mut hashes = HashSet::new();
        match root.get("tokens") {
            None => {}
            Some(Item::ArrayOfTables(tables)) => {
                for table in tables {
                    self.token(table, table.span(), &mut hashes);
                }
            }
            Some(Item::Value(Value::Array(values))) => {
                for value in values {
                    match value.as_inline_table() {
                        Some(table) => self.token(table, value.span(), &mut hashes),
                        None => self.refuse(value.span(), expected),
                    }
                }
            }
            Some(other) => self.refuse(other.span(), expected),
        }
    }

    fn known_keys(&mut self, table: &dyn TableLike, known: &[&str]) {
        for (name, _) in table.iter().filter(|(name, _)| !known.contains(name)) {
            let span = table.key(name).and_then(toml_edit::Key::span);
            let known = known.join(", ");
            self.refuse(span, format!("unknown key {name:?}; expected {known}"));
        }
    }

    /// The strings of a list, with their spans.
    fn texts<'i>(&mut self, key: &str, item: &'i Item) -> Vec<(&'i str, Span)> {
        let text = |value: &'i Value| Some((value.as_str()?, value.span()));
        let texts: Option<Vec<_>> = item
            .as_array()
            .and_then(|values| values.iter().map(text).collect());
        texts.unwrap_or_else(|| {
            let mistake = format!("`{key}` must be a list of quoted strings in brackets");
            self.refuse(item.span(), mistake);
            Vec::new()
        })
    }

    fn schedule(&mut self, table: &dyn TableLike) -> Option<bool> {
        let mistake = "`schedule` must be true or false, without quotes";
        self.value(table.get("schedule"), mistake, Item::as_bool)
    }

    fn role(&mut self, name: &str, item: &Item, may_schedule: bool) {
        let Some(table) = item.as_table_like() else {
            return self.refuse(item.span(), "each role must be a `[roles.NAME]` section");
        };
        self.known_keys(
            table,
            &["allow", "rate_limit_per_second", "max_streams", "schedule"],
        );
        let mut role = Role {
            name: name.to_owned(),
            may_schedule: self.schedule(table).unwrap_or(may_schedule),
            ..Role::default()
        };
        let allow = table.get("allow").map(|allow| self.texts("allow", allow));
        for (text, span) in allow.unwrap_or_default() {
            match Grant::parse(text) {
                Ok(grant) => {
                    role.grants.push(grant);
                    role.lines.push(self.line(span));
                }
                Err(error) => {
                    self.refuse(span, format!("{text:?} is not a valid permission: {error}"))
                }
            }
        }
        role.rate_limit = self.limit(table, "rate_limit_per_second");
        role.max_streams = self.limit(table, "max_streams");
        self.policy.roles.insert(name.to_owned(), Arc::new(role));
    }

    fn claim(&mut self, name: &str, item: &Item) {
        let Some(table) = item.as_table_like() else {
            return self.refuse(item.span(), CLAIM_FORM);
        };
        let keys = ["view", "principal", "value"];
        self.known_keys(table, &["view", "principal", "value", "modules"]);
        let modules = (table.get("modules")).map_or_else(Vec::new, |it| self.texts("modules", it));
        let [view, principal, value] = keys.map(|key| {
            let text = table.get(key).and_then(Item::as_str).unwrap_or_default();
            if text.is_empty() {
                let span = table.get(key).unwrap_or(item).span();
                self.refuse(
                    span,
                    format!("the claim {name:?} needs `{key}`, set to a name in quotes"),
                );
            }
            text.to_owned()
        });
        let source = Arc::new(ClaimSource {
            name: name.to_owned(),
            view,
            principal,
            value,
            modules: modules.iter().map(|(it, _)| (*it).to_owned()).collect(),
        });
        let line = self.line(item.span());
        self.policy.claims.insert(name.to_owned(), (line, source));
    }

    fn limit(&mut self, table: &dyn TableLike, key: &str) -> Option<u32> {
        let mistake = format!("`{key}` must be from 1 to 1000000, or omitted");
        self.value(table.get(key), &mistake, |limit| {
            let limit = u32::try_from(limit.as_integer()?).ok()?;
            (1..=1_000_000).contains(&limit).then_some(limit)
        })
    }

    fn token(&mut self, table: &dyn TableLike, span: Span, hashes: &mut HashSet<Digest>) {
        self.known_keys(table, &["name", "sha256", "roles", "claims", "expires"]);
        let [name, sha256, roles] = ["name", "sha256", "roles"].map(|key| {
            if !table.contains_key(key) {
                self.refuse(span.clone(), format!("the token has no `{key}`"));
            }
            table.get(key)
        });
        let name = self.value(
            name,
            "`name` must be 1 to 255 bytes of text without control characters",
            |name| name.as_str().filter(|name| is_valid_principal(name)),
        );
        let hash = self.value(
            sha256,
            "`sha256` must be the 64 hexadecimal digits of the token's SHA-256, not the token",
            |hash| unhex(hash.as_str()?.trim()),
        );
        if hash.is_some_and(|hash| !hashes.insert(hash)) {
            let span = sha256.and_then(Item::span);
            self.refuse(span, "an earlier token has the same `sha256`");
        }
        let expires = self.value(
            table.get("expires"),
            "`expires` must be a date, or a time with an offset such as 2030-01-01T00:00:00Z",
            |time| match time.as_datetime() {
                Some(time) => parse_expiry(&time.to_string()),
                None => parse_expiry(time.as_str()?),
            },
        );
        let roles = roles.map(|roles| self.texts("roles", roles));
        let mut names = Vec::new();
        for (role, span) in roles.unwrap_or_default() {
            if !self.policy.roles.contains_key(role) {
                self.refuse(span, format!("the role {role:?} is not defined"));
            }
            names.push(role.to_owned());
        }
        let claims = self.value(
            table.get("claims"),
            "`claims` must be a table such as { tenant = \"acme\" }, whose values are strings, integers, booleans or \
             lists of those; quote any name that contains a dot",
            read_claims,
        );
        if let (Some(name), Some(sha256)) = (name, hash) {
            let token = Token {
                name: name.to_owned(),
                sha256,
                roles: names,
                claims: claims.unwrap_or_default(),
                expires,
            };
            self.add(token, span);
        }
    }

    /// Adds a token. The example token is skipped with a warning, so that the node still starts.
    fn add(&mut self, mut token: Token, span: Span) {
        let name = &token.name;
        let is = |text: &str| digest(text.as_bytes()) == token.sha256;
        let remedy = "replace it with one from `phalanx token new`";
        if is(EXAMPLE_TOKEN) {
            let what = "is always refused, because its `sha256` matches a published example";
            return self.warn(span, format!("the token of {name:?} {what}; {remedy}"));
        }
        let own = token.roles.iter().chain([name]).map(String::as_str);
        if own.chain(GUESSABLE_TOKENS).any(is) {
            let warning = format!("the token of {name:?} is easy to guess; {remedy}");
            self.warn(span.clone(), warning);
        }
        token
            .claims
            .retain(|claim, _| !self.policy.claims.contains_key(claim));
        match Binding::new(&self.policy.roles_named(&token.roles), name, &token.claims) {
            Ok(binding) => {
                for (permission, reason) in binding.unbound {
                    if matches!(&reason, BindError::MissingClaim(it) if self.policy.claims.contains_key(it))
                    {
                        continue;
                    }
                    let warning = format!("`{permission}` allows {name:?} nothing: {reason}");
                    self.warn(span.clone(), warning);
                }
            }
            Err(error) => self.refuse(span, error.to_string()),
        }
        self.policy.tokens.push(token);
    }

    /// Reads an optional value, and records `mistake` if `parse` fails.
    fn value<'i, T>(
        &mut self,
        item: Option<&'i Item>,
        mistake: &str,
        parse: impl FnOnce(&'i Item) -> Option<T>,
    ) -> Option<T> {
        let item = item?;
        let parsed = parse(item);
        if parsed.is_none() {
            self.refuse(item.span(), mistake);
        }
        parsed
    }
}

fn read_pair(pair: &Value) -> Option<Pair> {
    let pattern = |text: &Value| Pattern::parse(text.as_str()?, PartKind::Value).ok();
    let patterns: Option<Vec<Pattern>> = pair.as_array()?.iter().map(pattern).collect();
    let patterns: [Pattern; 2] = patterns?.try_into().ok()?;
    Some(overlap::pair(patterns.each_ref()))
}

fn read_claims(item: &Item) -> Option<Claims> {
    let text = |value: &Value| match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Boolean(value) => Some(value.value().to_string()),
        _ => None,
    };
    let mut claims = Claims::new();
    for (name, claim) in item.as_table_like()?.iter() {
        let values = match claim.as_value()? {
            Value::Array(values) => values.iter().map(text).collect::<Option<Vec<_>>>()?,
            value => vec![text(value)?],
        };
        claims.insert(name.to_owned(), values);
    }
    Some(claims)
}

fn unhex(text: &str) -> Option<Digest> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    let mut digest = [0; 32];
    for (index, byte) in digest.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()?;
    }
    Some(digest)
}
