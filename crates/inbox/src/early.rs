//! Judges rejections for a module version of the first runtime, whose mapping need not say which are retryable. There,
//! a rejection by an aggregate without events counts as "too early".

use phalanx_actors::names::StreamName;
use phalanx_actors::request::Answer;
use phalanx_actors::unique::VALUE_TAKEN;

use crate::Context;
use crate::error::MessageError;

/// The rejections that the aggregate's own rules can give.
pub(crate) fn codes_of(node: Context<'_>, target: &StreamName) -> Vec<String> {
    let codes = node.router.with_type(target.aggregate_type(), |it| {
        let names = it.rejections.iter().map(|it| it.name.clone());
        names.filter(|it| it != VALUE_TAKEN).collect()
    });
    codes.unwrap_or_default()
}

/// Whether one of the `targets` can give the rejection `code`, and has no events.
pub(crate) async fn is_early(
    node: Context<'_>,
    targets: &[StreamName],
    code: &str,
) -> Result<bool, MessageError> {
    for target in targets {
        if codes_of(node, target).iter().any(|it| it == code) {
            let (read, _) = Box::pin(node.router.read_fresh(target, node.answer_within)).await;
            if matches!(read?, Answer::NotFound) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
