//! Judges rejections for a module version of the first runtime, whose mapping need not say which are retryable. There,
//! a rejection by an aggregate without events counts as "too early".

use phalanx_actors::names::StreamName;
use phalanx_actors::request::Answer;
use phalanx_actors::unique::VALUE_TAKEN;

use crate::api::app::App;
use crate::response::problem::Problem;

/// The rejections that the aggregate's own rules can give.
pub(super) fn codes_of(app: &App, target: &StreamName) -> Vec<String> {
    let codes = app.router.with_type(target.aggregate_type(), |it| {
        let names = it.rejections.iter().map(|it| it.name.clone());
        names.filter(|it| it != VALUE_TAKEN).collect()
    });
    codes.unwrap_or_default()
}

/// Whether one of the `targets` can give the rejection `code`, and has no events.
pub(super) async fn is_early(
    app: &App,
    targets: &[StreamName],
    code: &str,
) -> Result<bool, Box<Problem>> {
    for target in targets {
        if codes_of(app, target).iter().any(|it| it == code) {
            let (read, _) =
                Box::pin(app.router.read_fresh(target, app.limits.answer_within())).await;
            if matches!(read.map_err(Problem::from)?, Answer::NotFound) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
