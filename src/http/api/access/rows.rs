//! Holds a caller to their own rows of a view (`view:NAME?COLUMN={subject}`).
//!
//! Pages and change streams get the filter added to their query, which also travels to a member that
//! is asked in this node's place. A single row is looked up first and then shown or hidden.

use http::uri::{PathAndQuery, Uri};
use http::{StatusCode, request};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::Value;

use super::{caller, forbidden};
use crate::auth::{Caller, Need};
use crate::http::api::app::App;
use crate::http::request::query;
use crate::http::response::problem::Problem;
use crate::http::response::{Answered, Reply};
use crate::http::routes::{Permission, Rules};
use crate::projection::{Lag, ViewError};

/// Narrows a request of a caller who may not read all rows of `view`.
///
/// # Errors
/// 403 when the caller may read no rows, or asks for those of somebody else.
pub(super) fn restrict(
    app: &App,
    caller: &Caller,
    permission: Permission,
    view: &str,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    let subject = caller.principal();
    let refused = || forbidden(app, subject, Need::View(view));
    let mut columns = caller.row_filters(view);
    if permission == Permission::ViewChanges {
        // Changes name keys and no other column.
        let key = app.view_keys.get(view);
        columns.retain(|column| key.is_some_and(|key| key.as_str() == *column));
    }
    if columns.is_empty() {
        return Err(refused());
    }
    if permission == Permission::ViewRow {
        return Ok(());
    }
    let pairs = query::pairs(parts.uri.query())?;
    let mut filters = pairs.iter().filter(|(name, _)| columns.contains(&&**name));
    let is_filtered = filters.clone().next().is_some();
    if filters.any(|(_, value)| value == subject) {
        return Ok(());
    }
    let ([column], false) = (columns.as_slice(), is_filtered) else {
        let columns = columns.join("` or `");
        let hint = format!("or set the filter `{columns}` to the caller's principal");
        return Err(Box::new(refused().and(&hint)));
    };
    let target = format!(
        "{}?{column}={}&{}",
        parts.uri.path(),
        utf8_percent_encode(subject, NON_ALPHANUMERIC),
        parts.uri.query().unwrap_or_default(),
    );
    let mut uri = parts.uri.clone().into_parts();
    uri.path_and_query = Some(PathAndQuery::try_from(target).map_err(|_| refused())?);
    parts.uri = Uri::from_parts(uri).map_err(|_| refused())?;
    Ok(())
}

/// Answers for somebody else's row as for one that does not exist.
pub(crate) fn hide_foreign_row(rules: &Rules, parts: &request::Parts, reply: Reply) -> Answered {
    let Some(caller) = caller(parts) else {
        return Ok(reply);
    };
    let [view] = rules.parameters(parts.uri.path());
    let view = percent_decode_str(view).decode_utf8_lossy();
    if reply.status() != StatusCode::OK || caller.may(Need::View(&view)) {
        return Ok(reply);
    }
    let row: Value = serde_json::from_slice(reply.body()).unwrap_or_default();
    let is_own = |column: &&str| match &row[*column] {
        Value::String(text) => text == caller.principal(),
        Value::Number(number) => caller
            .principal()
            .parse()
            .is_ok_and(|own| number.as_i64() == Some(own)),
        _ => false,
    };
    if caller.row_filters(&view).iter().any(is_own) {
        return Ok(reply);
    }
    let lag = Lag::default();
    let missing = Problem::from(ViewError::NoRow { lag });
    Err(Box::new(missing.with("lag", row["lag"].clone())))
}
