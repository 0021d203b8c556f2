//! Runs the active and the new `present` function on sampled states, for each role that may read them. Reports new
//! failures, and the fields that a role newly sees.
//!
//! Real callers are unknown, so each role is tried with a few made-up ones. Fields are reported without their values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use phalanx_actors::format::record::RecordView;
use phalanx_actors::modules::{ScriptError, TrialPresenter};
use phalanx_actors::names::StreamName;
use phalanx_actors::presentation::Identity;
use phalanx_actors::replay::ports::Journal as _;
use phalanx_actors::request::Failure;
use phalanx_answers::modules::ReasonCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Sampler;
use crate::comparison::Identifiers;
use crate::deadline::Deadline;
use crate::error::not_ready;
use crate::loader::Installed;
use crate::schemas::fields;

/// `present` may use `1 / TIME_SHARE` of the time budget for its aggregate type. The rest is for the replay.
const TIME_SHARE: u32 = 2;
/// The maximum number of fields that are reported for a type and role.
const MAX_FIELDS: usize = 32;
/// The principal and the claims' value of a caller who has nothing to do with the aggregate.
const STRANGER: &str = "stranger";

/// A role that may read an aggregate type's states.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Reader {
    /// `None` without a policy, where everybody may read.
    pub(crate) role: Option<String>,
    /// The names of the claims that its callers have.
    pub(crate) claims: BTreeSet<String>,
}

impl Reader {
    fn name(&self) -> String {
        match &self.role {
            Some(role) => format!("the role {role:?}"),
            None => "a caller".to_owned(),
        }
    }

    /// A stranger, the principal that is named like the aggregate, and the one that created it. The claims of the last
    /// two have the aggregate's partition, or else its id.
    fn callers(&self, id: &str, creator: Option<&str>) -> Vec<Identity> {
        let caller = |principal: &str, value: &str| {
            let identity =
                (self.role.iter()).fold(Identity::named(principal), |it, role| it.role(role));
            (self.claims.iter()).fold(identity, |it, name| it.claim(name, [value]))
        };
        let stranger = match self.role {
            Some(_) => caller(STRANGER, STRANGER),
            None => Identity::default(),
        };
        let partition = id.split_once('!').map_or(id, |(partition, _)| partition);
        let insiders = [id].into_iter().chain(creator.filter(|it| *it != id));
        let insiders = insiders.map(|principal| caller(principal, partition));
        insiders.chain([stranger]).collect()
    }
}

/// The fields that readers newly see, by aggregate type and reader.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Exposures(BTreeMap<String, BTreeMap<String, Examples>>);

/// For each field's path, the id of an aggregate that shows it.
type Examples = BTreeMap<String, String>;

impl Exposures {
    fn record(&mut self, kind: &str, reader: String, fields: Examples) {
        if fields.is_empty() {
            return;
        }
        let readers = self.0.entry(kind.to_owned()).or_default();
        let known = readers.entry(reader).or_default();
        known.extend(fields);
        while known.len() > MAX_FIELDS {
            known.pop_last();
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        for (kind, readers) in other.0 {
            for (reader, fields) in readers {
                self.record(&kind, reader, fields);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        let warning = |it| format!("{it}; if that is not intended, leave it out in `present`");
        self.descriptions().into_iter().map(warning).collect()
    }

    /// One sentence for each group of readers that newly see the same fields of a type.
    pub(crate) fn descriptions(&self) -> Vec<String> {
        let mut groups = BTreeMap::new();
        for (kind, readers) in &self.0 {
            for (reader, fields) in readers {
                let Some(id) = fields.values().next() else {
                    continue;
                };
                let paths = Vec::from_iter(fields.keys().map(String::as_str)).join("`, `");
                let (_, names) = groups.entry((kind, paths)).or_insert((id, Vec::new()));
                names.push(reader.as_str());
            }
        }
        let sentences = groups.into_iter().map(|((kind, paths), (id, readers))| {
            format!(
                "{} would newly see `{paths}` of `{kind}`, such as in {kind}/{id}",
                readers.join(" and ")
            )
        });
        sentences.collect()
    }
}

/// The trial of one aggregate type's `present` function.
pub(super) struct PresentCheck<'a> {
    /// The active and the new version.
    presenters: [TrialPresenter; 2],
    readers: &'a [Reader],
    words: Identifiers,
    time_left: Duration,
    has_begun: bool,
}

/// What changes for one reader of one aggregate.
#[derive(Default)]
struct Outcome {
    fields: BTreeSet<String>,
    /// An error that only the new version has. It may quote the state.
    failure: Option<String>,
    /// Whether the new version answers any of the reader's callers.
    has_answered: bool,
}

impl<'a> PresentCheck<'a> {
    /// `time` is the budget for all checks of the type. Returns `None` unless both revisions have the type.
    pub(super) fn new(
        [active, next]: [&'a Installed; 2],
        kind: &str,
        readers: &'a [Reader],
        time: Duration,
    ) -> Option<Self> {
        let (old, new) = (active.aggregate(kind)?.0, next.aggregate(kind)?.0);
        Some(Self {
            presenters: [
                TrialPresenter::new(active.module(old)?, kind)?,
                TrialPresenter::new(next.module(new)?, kind)?,
            ],
            readers,
            words: Identifiers::of(&[(active, old), (next, new)]),
            time_left: time / TIME_SHARE,
            has_begun: false,
        })
    }

    /// Presents the aggregate's state under the active and the new version to each caller. Blocks.
    fn compare(
        &self,
        id: &str,
        states: &[Value; 2],
        callers: &[Identity],
    ) -> Result<Outcome, Failure> {
        let mut outcome = Outcome::default();
        for caller in callers {
            let [old, new] = [0, 1].map(|at| self.presenters[at].present(id, &states[at], caller));
            match (old, new) {
                (Err(error @ ScriptError::Unavailable(_)), _)
                | (_, Err(error @ ScriptError::Unavailable(_))) => return Err(not_ready(error)),
                (Ok(_), Err(error)) => outcome.failure = Some(error.to_string()),
                (Err(_), Err(_)) => {}
                (old, Ok(new)) => {
                    outcome.has_answered = true;
                    // An active version without `present` hides nothing.
                    if let (Ok(Some(old)), Some(new)) = (old, new) {
                        new_fields(&self.words, "", &old, &new, &mut outcome.fields);
                    }
                }
            }
        }
        Ok(outcome)
    }
}

impl Sampler<'_> {
    /// Tries `present` on a stream's newest `states`, unless its time is up. The first stream is always tried.
    pub(super) fn check_present(
        &mut self,
        check: &mut PresentCheck<'_>,
        stream: &StreamName,
        states: &[Value; 2],
    ) -> Result<(), Failure> {
        if check.has_begun && check.time_left.is_zero() {
            return Ok(());
        }
        let (kind, id, began) = (stream.aggregate_type(), stream.id(), Instant::now());
        let creator = self.creator(stream)?;
        for reader in check.readers {
            let compare = || check.compare(id, states, &reader.callers(id, creator.as_deref()));
            let Ok(Some(outcome)) = Deadline::enforce(self.comparison.deadline.as_deref(), compare)
            else {
                // Overloaded engines refuse `present` as they refuse reads. `--accept-loss` still deploys a fix.
                if !check.has_begun && check.presenters[0].exists() {
                    let loss = ReasonCode::ProtectionRemoved.because(format!(
                        "`present` of `{kind}` could not be compared with the active one in time, so it may show hidden fields; try again"
                    ));
                    self.survey
                        .record_loss(format!("{kind} present time"), loss);
                }
                break;
            };
            let examples = outcome.fields.into_iter().map(|path| (path, id.to_owned()));
            let (hidden, added) = examples.partition(|(path, _)| fields::is_set(&states[0], path));
            self.survey.revealed.record(kind, reader.name(), hidden);
            self.survey.exposures.record(kind, reader.name(), added);
            let Some(error) = outcome.failure else {
                continue;
            };
            let reader = reader.name();
            // A failure for only some of the made-up callers may concern no real one.
            if outcome.has_answered {
                let warning = format!(
                    "`present` fails on the state of {stream} for {reader}, depending on the principal or its claims: {error}"
                );
                self.survey
                    .warnings
                    .insert(format!("{kind} present partly"), warning);
            } else {
                let loss = ReasonCode::ReplayDiverged.because(format!(
                    "`present` fails on the state of {stream} for {reader}, whose reads would get 500: {error}; correct the function"
                ));
                self.survey.record_loss(format!("{kind} present"), loss);
            }
        }
        check.has_begun = true;
        check.time_left = check.time_left.saturating_sub(began.elapsed());
        Ok(())
    }

    /// The principal of the stream's first command.
    fn creator(&self, stream: &StreamName) -> Result<Option<String>, Failure> {
        let records = self.journal.peek_stream(self.shard, stream, 1, 1);
        let records = records.map_err(not_ready)?;
        let metadata = records
            .first()
            .and_then(|it| RecordView::open(&it.bytes).ok()?.metadata().ok());
        Ok(metadata
            .map(|it| it.principal.to_owned())
            .filter(|it| !it.is_empty()))
    }
}

/// Adds the paths of the fields that `new` has, and that `old` lacks or blanks out with `null`. As in the paths of
/// state changes, `*` replaces an array's index and any key that the source does not name, which may be user data.
fn new_fields(
    words: &Identifiers,
    path: &str,
    old: &Value,
    new: &Value,
    found: &mut BTreeSet<String>,
) {
    let members: Vec<_> = match new {
        Value::Object(members) => (members.iter())
            .map(|(key, value)| {
                (
                    if words.has(key) { key.as_str() } else { "*" },
                    old.get(key),
                    value,
                )
            })
            .collect(),
        Value::Array(items) => (items.iter().enumerate())
            .map(|(index, value)| ("*", old.get(index), value))
            .collect(),
        _ if path.is_empty() && old.is_null() && !new.is_null() => vec![("", None, new)],
        _ => Vec::new(),
    };
    for (name, old, new) in members {
        let path = format!("{path}/{name}");
        match old.filter(|old| !old.is_null() || new.is_null()) {
            Some(old) => new_fields(words, &path, old, new, found),
            None => {
                found.insert(path);
            }
        }
    }
}
