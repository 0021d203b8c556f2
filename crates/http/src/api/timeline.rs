//! The timeline in `Phalanx-Timeline` and in ETags, which guards against the reuse of sequence numbers after a restore.
//!
//! A missing header means timeline 0. A standby has the same sequence numbers as its source cluster, so it reports the
//! source's timeline. Once promoted by a planned switch, it still accepts requests that name the source's timeline.

pub(crate) mod drill;
pub(crate) mod inherited;
pub(crate) mod mode;

use http::{HeaderMap, HeaderName, HeaderValue};
use phalanx_base::timeline::{ClusterRole, Mode, STANDBY_GAP};

use super::app::App;
use crate::response::code::Code;
use crate::response::problem::Problem;

const TIMELINE: HeaderName = HeaderName::from_static("phalanx-timeline");
const STANDBY: HeaderName = HeaderName::from_static("phalanx-standby");
/// The data format from which every member reads an ETag that has a timeline.
const TAG_FORMAT: u32 = 7;

/// Adds the timeline header. Adds `Phalanx-Standby` on a standby, and if the request [is unaware](drill::is_unaware) of
/// a drill.
pub(crate) fn announce(app: &App, is_unaware: bool, headers: &mut HeaderMap) {
    let source = source_of_standby(app);
    if is_unaware || source.is_some() {
        headers.insert(STANDBY, HeaderValue::from_static("true"));
    }
    let timeline = source.unwrap_or_else(|| app.timeline.start());
    if timeline > 0 {
        headers.insert(TIMELINE, HeaderValue::from(timeline));
    }
}

/// The timeline that a standby copies; `None` on any other cluster.
fn source_of_standby(app: &App) -> Option<u64> {
    let role = (app.timeline.mode() == Mode::Standby).then(|| app.timeline.role())?;
    // Check again: the standby may just have been promoted.
    (role.mode == Mode::Standby).then(|| role.source.unwrap_or(0))
}

/// The timeline to put into an ETag. `None` while a member may run a release to which such a tag never matches.
pub(crate) fn for_tags(app: &App) -> Option<u64> {
    let is_read = app.router.require_format(TAG_FORMAT, "an ETag").is_ok();
    is_read.then(|| source_of_standby(app).unwrap_or_else(|| app.timeline.start()))
}

/// Returns the judge of the timelines in a request's entity tags. It accepts what [`check`] accepts, and fails with
/// the 503 of [`undecided`].
pub(crate) fn accepts(app: &App) -> impl Fn(u64) -> Result<bool, Problem> {
    move |expected| match require(app, expected) {
        Err(problem) if problem.code() == Code::PositionUnknown => Ok(false),
        judged => judged.map(|()| true),
    }
}

/// Refuses a request that names another timeline.
///
/// # Errors
/// 409 `position-unknown`, or the 503 of [`undecided`]; 400 `invalid-header` for a non-numeric value.
pub(crate) fn check(app: &App, headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let values = headers.get_all(TIMELINE).into_iter();
    // A proxy or `fetch` may join repeated headers.
    for text in values.flat_map(|it| it.to_str().unwrap_or_default().split(',')) {
        let Ok(expected) = text.trim().parse::<u64>() else {
            let detail = "Phalanx-Timeline must be the number from an earlier response, or 0 if that response had no such header";
            return Err(Box::new(Problem::header("Phalanx-Timeline", detail)));
        };
        require(app, expected)?;
    }
    Ok(())
}

fn require(app: &App, expected: u64) -> Result<(), Problem> {
    let timeline = app.timeline.start();
    if expected == timeline && app.timeline.mode() != Mode::Standby {
        return Ok(());
    }
    require_accepted(&app.timeline.role(), timeline, expected)
}

fn require_accepted(role: &ClusterRole, timeline: u64, expected: u64) -> Result<(), Problem> {
    let mut predecessors = role.promotion.iter().flat_map(|it| &it.predecessors);
    let is_accepted = match role.mode {
        Mode::Standby => role.source == Some(expected),
        Mode::Serving | Mode::Sealed => {
            expected == timeline || predecessors.any(|it| it.timeline == expected)
        }
    };
    if is_accepted {
        return Ok(());
    }
    Err(undecided(role, timeline).unwrap_or_else(|| {
        let detail = format!(
            "the request expects timeline {expected}, and this cluster is on timeline {timeline}: \
             the same sequence number may refer to different events"
        );
        Problem::new(Code::PositionUnknown, detail).with("timeline", timeline)
    }))
}

/// The 503 to return instead of 409 `position-unknown` on a standby, on a sealed cluster, or on a node that does not
/// yet know whether its cluster was promoted. `None` in all other cases. The 409 would make the client discard session
/// positions that may still be valid.
pub(crate) fn undecided(role: &ClusterRole, timeline: u64) -> Option<Problem> {
    let may_be_promoted = timeline >= STANDBY_GAP && !role.is_confirmed;
    let detail = "this node does not know yet whether its cluster was promoted from a standby";
    mode::refusal(role.mode)
        .or_else(|| may_be_promoted.then(|| Problem::new(Code::NotReady, detail)))
}

#[cfg(test)]
mod tests {
    use super::inherited::tests::promoted;
    use super::*;

    #[test]
    fn only_a_serving_cluster_that_knows_its_predecessors_answers_409() {
        let in_mode = |mode| ClusterRole {
            mode,
            source: Some(7),
            ..ClusterRole::default()
        };
        let (own, unknown) = (STANDBY_GAP + 9, Some(Code::PositionUnknown));
        for (role, timeline, expected, code) in [
            (in_mode(Mode::Standby), own, 7, None),
            (in_mode(Mode::Standby), own, own, Some(Code::Standby)),
            (in_mode(Mode::Sealed), 7, own, Some(Code::Sealed)),
            (promoted(&[(0, 5), (7, 9)]), own, 0, None),
            (promoted(&[(0, 5), (7, 9)]), own, 7, None),
            (promoted(&[(7, 9)]), own, 0, unknown),
            (promoted(&[]), own, 0, unknown),
            (ClusterRole::default(), own, 0, Some(Code::NotReady)),
            (ClusterRole::default(), 7, 0, unknown),
        ] {
            let found = require_accepted(&role, timeline, expected).err();
            assert_eq!(found.map(|it| it.code()), code, "{expected}: {role:?}");
        }
    }
}
