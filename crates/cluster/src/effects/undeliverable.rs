//! The reasons for parking an effect, and how to tell from a stored reason whether the effect resumes by itself.

use phalanx_actors::evolution::{NEWER_BUILD, needs_newer_build};
use phalanx_actors::format::effects::PendingEffect;
use phalanx_actors::hidden::SCHEDULE_TYPE;
use phalanx_actors::request::{Failure, FailureKind};
use phalanx_actors::runtime::types::complaint;

use crate::routing::Router;

/// Prefix of the parking reason of an effect that resumes by itself after a deployment. It is stored, so never
/// change it.
const AWAITS_DEPLOYMENT: &str = "it waits for a deployment, and then resumes by itself: ";
/// Prefix of the parking reason after a module failure, followed by a revision number. It is stored, so never
/// change it.
const AWAITS_REVISION: &str = "it is tried again once the modules are newer than revision ";

/// What precedes the text of a failure in a parking reason.
const BEFORE_FAILURE: [&str; 4] = [
    "its target cannot take it: ",
    "its source cannot take the reply: ",
    "returned a value that cannot be stored: ",
    "and may have taken effect: ",
];
const WITHHELD: &str = "the application's code failed; see the node's or the module's log";

#[derive(Debug, thiserror::Error)]
pub(super) enum Undeliverable {
    #[error("it is effect {0} in a row, more than effects.max_depth allows: this may be a loop")]
    TooDeep(u32),
    #[error(
        "its cause keeps sending this command, and more were pending than effects.max_loop_width allows: \
         this may be a loop"
    )]
    TooWide,
    #[error("its target cannot take it: {0}")]
    Target(Failure),
    #[error("it has its outcome, but its source cannot take the reply: {0}")]
    Reply(Failure),
    #[error("an earlier effect for the same target is parked")]
    Behind,
    /// The call's `give_up_after_s` has passed. The message omits the handler's error, because anyone who can read
    /// the source aggregate's history can see it.
    #[error(
        "the call has no outcome: it is older than its give_up_after_s. Ask its provider whether it took \
         effect; the log has the handler's errors"
    )]
    Overdue,
    #[error("the call's handler returned a value that cannot be stored: {0}")]
    Unstorable(String),
    #[error("the call has no outcome, and may have taken effect: {0}")]
    ModuleCall(String),
    #[error("it has fired, but this build lacks its time zone; retry it after the upgrade")]
    UnknownZone,
    /// Wraps a module's failure. The module that failed was at the given revision or a later one.
    #[error("{AWAITS_REVISION}{0}: {1}")]
    UnderRevision(u64, Box<Self>),
    /// Wraps a failure whose text nobody may be shown, and which is therefore not stored.
    #[error("{}", without_failure(&.0.reason()))]
    Withheld(Box<Self>),
}

/// A parked effect stores only the text of its failure, and the functions below parse that text. So the messages
/// are a stored format.
impl Undeliverable {
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Target(error) | Self::Reply(error) if is_undeployed(error) => {
                format!("{AWAITS_DEPLOYMENT}{self}")
            }
            _ => self.to_string(),
        }
    }

    /// The reason for the log. It omits the underlying error's text, which may quote a command body or a state,
    /// because an erasure cannot purge logs.
    pub(super) fn summary(&self) -> String {
        match self {
            Self::Target(error) => format!("its target cannot take it: {:?}", error.kind),
            Self::Reply(error) => format!("its source cannot take the reply: {:?}", error.kind),
            Self::UnderRevision(_, failure) | Self::Withheld(failure) => failure.summary(),
            Self::ModuleCall(_) => "a module failed while handling the call".to_owned(),
            Self::Unstorable(_) => "the result of the call cannot be stored".to_owned(),
            Self::TooDeep(_) | Self::TooWide | Self::Behind | Self::Overdue | Self::UnknownZone => {
                self.to_string()
            }
        }
    }

    pub(super) fn is_behind(reason: &str) -> bool {
        reason == Self::Behind.to_string()
    }

    /// Parses the revision from a stored [`Self::UnderRevision`] reason. A `Target` or `Reply` failure that was stored
    /// without a revision counts as revision 0. Returns `None` for any other reason.
    pub(super) fn failed_revision(reason: &str) -> Option<u64> {
        match reason.split_once(": ")?.0 {
            "its target cannot take it"
            | "it has its outcome, but its source cannot take the reply" => Some(0),
            start => start.strip_prefix(AWAITS_REVISION)?.parse().ok(),
        }
    }

    pub(super) fn awaits_deployment(source_type: &str, reason: &str) -> bool {
        // Release 0.2.0 stored no prefix, so match its failure texts too.
        let failure = reason.split_once(": ").map_or("", |(_, failure)| failure);
        reason.starts_with(AWAITS_DEPLOYMENT)
            || names_missing_code(failure)
            || (failure.starts_with("this aggregate is quarantined") && needs_newer_build(failure))
            || (source_type == SCHEDULE_TYPE
                && failure.starts_with("nothing was stored: an effect is invalid: ")
                && failure.ends_with("is not registered on this node"))
    }
}

fn names_missing_code(failure: &str) -> bool {
    failure.starts_with("there is no aggregate type `")
        || (failure.starts_with('`') && failure.contains("` has no command `"))
}

/// Whether a type with `present` may take part in the effect. A transaction or a guard can read any type.
pub(super) fn involves_presented(router: &Router, effect: &PendingEffect, reason: &str) -> bool {
    let reads_others =
        effect.delivery.command.transaction().is_some() || reason.contains("the guard of ");
    router.presents(effect.id.source.aggregate_type())
        || router.presents(effect.delivery.target.aggregate_type())
        || (reads_others && router.current_types().presents_any())
}

/// Why an effect is parked, as a caller may read it. The text of a failure is only for an operator, and only if no type
/// with `present` took part.
pub fn shown_reason(router: &Router, effect: &PendingEffect, is_operator: bool) -> Option<String> {
    let reason = effect.parked.as_deref()?;
    Some(
        match is_operator && !involves_presented(router, effect, reason) {
            true => reason.to_owned(),
            false => without_failure(reason),
        },
    )
}

/// Removes from a reason what may quote data. Applying this again changes nothing.
fn without_failure(reason: &str) -> String {
    let ends = BEFORE_FAILURE
        .iter()
        .filter_map(|it| Some(reason.find(it)? + it.len()));
    let Some((lead, failure)) = ends.min().map(|end| reason.split_at(end)) else {
        return reason.to_owned();
    };
    // The module's failures never wait for a deployment, so it cannot imitate the texts that are kept.
    let failure = match lead.starts_with(AWAITS_DEPLOYMENT) {
        true if names_missing_code(failure) => return reason.to_owned(),
        true if needs_newer_build(failure) => NEWER_BUILD.to_owned(),
        true => {
            complaint::of_built_command(failure).unwrap_or_else(|| complaint::keyword_only(failure))
        }
        false => WITHHELD.to_owned(),
    };
    format!("{lead}{failure}")
}

/// Whether a request failed because a node's code does not know an aggregate type, a command or a stored event.
pub(super) fn is_undeployed(error: &Failure) -> bool {
    let is_unknown = matches!(
        error.kind,
        FailureKind::UnknownAggregateType
            | FailureKind::UnknownCommand
            | FailureKind::MalformedBody
    );
    is_unknown || (error.kind == FailureKind::Quarantined && needs_newer_build(&error.detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_gets_no_text_of_a_failure() {
        let error = || Failure::new(FailureKind::MalformedBody, "invalid type: \"Ada\"");
        for parked in [
            Undeliverable::Target(error()),
            Undeliverable::Reply(error()),
            Undeliverable::Unstorable("Ada".to_owned()),
        ] {
            assert!(parked.reason().contains("Ada") && !parked.summary().contains("Ada"));
        }
    }

    #[test]
    fn a_withheld_reason_quotes_nothing_and_resumes_like_the_whole_one() {
        let target = |kind, text| Undeliverable::Target(Failure::new(kind, text));
        let thrown = || target(FailureKind::Internal, "Ada: its target cannot take it: Ada");
        for parked in [
            thrown(),
            Undeliverable::UnderRevision(7, Box::new(thrown())),
            target(FailureKind::MalformedBody, "invalid type: \"Ada\""),
            target(FailureKind::Quarantined, "Ada: a newer build wrote it"),
            Undeliverable::Reply(Failure::new(FailureKind::Internal, "Ada")),
            Undeliverable::Unstorable("Ada".to_owned()),
            Undeliverable::ModuleCall("Ada".to_owned()),
        ] {
            let whole = parked.reason();
            let withheld = Undeliverable::Withheld(Box::new(parked)).reason();
            assert!(!withheld.contains("Ada"), "{withheld}");
            assert_eq!(without_failure(&withheld), withheld);
            let resumes = |reason| {
                let revision = Undeliverable::failed_revision(reason);
                (revision, Undeliverable::awaits_deployment("s", reason))
            };
            assert_eq!(resumes(&withheld), resumes(&whole), "{withheld}");
        }
    }

    #[test]
    fn stored_reasons_tell_which_revision_has_failed() {
        for (reason, revision) in [
            (
                "it is tried again once the modules are newer than revision 7: a: b",
                Some(7),
            ),
            ("its target cannot take it: a.js:1: b", Some(0)),
            (
                "it has its outcome, but its source cannot take the reply: a",
                Some(0),
            ),
            (&Undeliverable::TooWide.reason(), None),
        ] {
            assert_eq!(Undeliverable::failed_revision(reason), revision, "{reason}");
        }
    }

    #[test]
    fn reasons_of_release_0_2_0_tell_what_waits_for_a_deployment() {
        let unregistered = "nothing was stored: an effect is invalid: the target type `a` is not \
                            registered on this node";
        for (source, failure, waits) in [
            (
                "s",
                "there is no aggregate type `a`; GET /v1/types lists them",
                true,
            ),
            ("s", "`a` has no command `B`; it has C", true),
            (
                "s",
                "this aggregate is quarantined: `a` has no command `B`",
                false,
            ),
            (
                "s",
                "this aggregate is quarantined: event 2 cannot be folded: `E` is stored in version 2, and this \
                 build knows versions 1 to 1: a newer build wrote it",
                true,
            ),
            ("s", unregistered, false),
            (SCHEDULE_TYPE, unregistered, true),
            (
                SCHEDULE_TYPE,
                "a.js:1: Error: Ada is not registered on this node",
                false,
            ),
        ] {
            for what in [
                "its target cannot take it",
                "it has its outcome, but its source cannot take the reply",
            ] {
                let reason = format!("{what}: {failure}");
                assert_eq!(
                    Undeliverable::awaits_deployment(source, &reason),
                    waits,
                    "{reason}"
                );
            }
        }
        assert!(Undeliverable::is_behind(
            "an earlier effect for the same target is parked"
        ));
    }
}
