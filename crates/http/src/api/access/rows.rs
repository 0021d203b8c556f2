//! Restricts a caller to their own rows of a view (`view:NAME?COLUMN=VALUE`).
//!
//! A request gets a [`RowFilter`], which is forwarded with the query. For a single row it only decides which parked
//! events count: the row is read first, and then shown or hidden.
//!
//! Invariant: a caller sees the union of what its permissions show, so a further one never takes anything away.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::uri::{PathAndQuery, Uri};
use http::{StatusCode, request};
use percent_encoding::percent_decode_str;
use phalanx_answers::projections::Lag;
use phalanx_auth::{Caller, Match, Need};
use phalanx_projection::{ColumnFilter, LinkGrants, RowFilter, ViewError, named_links};
use serde_json::Value;

use super::{caller, check, claims};
use crate::api::app::{App, Served};
use crate::request::query;
use crate::response::Answered;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// Adds a row filter to the request of a caller who may not read all rows of `view`.
///
/// # Errors
/// 403 when the caller may read no rows, or asks for rows that none of its permissions can show.
pub(super) fn restrict(
    app: &App,
    caller: &Caller,
    permission: Permission,
    view: &str,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    let need = Need::View(view);
    let granted = granted(app, caller, view);
    if granted.is_empty() {
        return require_all(app, caller, view);
    }
    if permission == Permission::ViewRow {
        if !caller.may(need) {
            parts.extensions.insert(Arc::new(RowFilter(granted)));
        }
        return claims::require_read(caller, need);
    }
    let (served, sent) = (
        app.served(),
        parts.uri.query().unwrap_or_default().to_owned(),
    );
    // The query's `COLUMN=VALUE` for each column of a permission, with whether that permission has the value.
    let mut asked = Vec::new();
    for (name, text) in query::pairs(Some(&sent))? {
        if let Some(filter) = granted.iter().find(|it| it.column == name) {
            let one = column_filter(&served, view, &name, &[Match::Exactly(text.to_string())]);
            if !one.values.is_empty() {
                asked.push((one, filter.contains(&text)));
            }
        }
    }
    // A query compares no list with `=`, and a change stream only the key. There the row filter does so in its place.
    let replaces = |one: &ColumnFilter| match permission {
        Permission::ViewPage => one.is_list,
        _ => served.view_keys.get(view) != Some(&one.column),
    };
    let own = asked
        .iter()
        .filter_map(|(one, is_own)| is_own.then_some(one));
    if let Some(one) = own.max_by_key(|one| replaces(one)) {
        // One permission shows all that the query asks for, so no further claim is needed.
        if replaces(one) {
            let Some(uri) = with_query(&parts.uri, &without(&sent, one)) else {
                return check(app, caller, need);
            };
            parts.uri = uri;
        }
        parts
            .extensions
            .insert(Arc::new(RowFilter(vec![one.clone()])));
        return Ok(());
    }
    if caller.may(need) {
        return Ok(());
    }
    match (asked.is_empty(), granted.as_slice()) {
        (true, _) => claims::require_read(caller, need)?,
        (false, [ColumnFilter { column, .. }]) => {
            let hint = format!("or set the filter `{column}` to a value that the caller may read");
            return check(app, caller, need).map_err(|problem| Box::new(problem.and(&hint)));
        }
        // The value may have been granted a moment ago.
        (false, _) => claims::require_confirmed(caller, need)?,
    }
    parts.extensions.insert(Arc::new(RowFilter(granted)));
    Ok(())
}

/// Attaches to the request the linked views that the caller may read, each with the caller's row filter. The member
/// that runs the query follows links only into those views, even if its own definition of the links differs.
///
/// # Errors
/// 403 when the query follows a link into a view of which the caller may read no rows.
pub(super) fn restrict_links(
    app: &App,
    caller: &Caller,
    view: &str,
    parts: &mut request::Parts,
) -> Result<(), Box<Problem>> {
    let mut grants = BTreeMap::new();
    for (link, target) in app.served().view_links.get(view).into_iter().flatten() {
        let pairs = query::pairs(parts.uri.query())?;
        if !named_links(&pairs).contains(link.as_str()) {
            continue;
        }
        claims::require_read(caller, Need::View(target))?;
        let filter = visible_rows(app, caller, target);
        if filter.as_ref().is_some_and(|it| it.0.is_empty()) {
            require_all(app, caller, target)?;
        }
        grants.insert(target.clone(), filter);
    }
    parts.extensions.insert(LinkGrants::Only(grants));
    Ok(())
}

/// Fails unless a caller without a usable row filter may read all rows of `view`.
fn require_all(app: &App, caller: &Caller, view: &str) -> Result<(), Box<Problem>> {
    check(app, caller, Need::View(view)).map_err(|problem| {
        let Some((column, _)) = caller.row_filters(view).into_iter().next() else {
            return problem;
        };
        Box::new(problem.and(&format!(
            "its permission is on the column `{column}`, which the view hides or lacks, so show that column or \
             change the policy"
        )))
    })
}

/// One filter for each column that the caller's permissions for `view` name. A permission on a column that the view does
/// not show grants nothing.
fn granted(app: &App, caller: &Caller, view: &str) -> Vec<ColumnFilter> {
    let served = app.served();
    let table = served.view(view).and_then(|it| it.tables.first());
    let columns = caller.row_filters(view).into_iter();
    columns
        .filter(|(column, _)| table.is_none_or(|it| it.shown().any(|shown| shown.name == *column)))
        .map(|(column, matches)| column_filter(&served, view, column, matches))
        .collect()
}

fn column_filter<'a>(
    served: &Served,
    view: &str,
    column: &str,
    matches: impl IntoIterator<Item = &'a Match>,
) -> ColumnFilter {
    let (mut values, mut prefixes) = (Vec::new(), Vec::new());
    for part in matches {
        match part {
            Match::Any => prefixes.push(String::new()),
            Match::Exactly(value) => values.push(value.clone()),
            Match::Prefix(prefix) => prefixes.push(prefix.clone()),
        }
    }
    let filter = ColumnFilter {
        column: column.to_owned(),
        values,
        prefixes,
        is_list: served.is_list(view, column),
    };
    match served.view(view).and_then(|it| it.tables.first()) {
        Some(table) => filter.fitted_to(table),
        None => filter,
    }
}

/// Removes from a query the `COLUMN=VALUE` that `filter` stands for, in any percent-encoding.
fn without(sent: &str, filter: &ColumnFilter) -> String {
    let mut kept: Vec<&str> = sent.split('&').collect();
    kept.retain(|pair| {
        let decoded = query::pairs(Some(*pair)).unwrap_or_default();
        !(decoded.iter()).any(|(name, value)| *name == filter.column && filter.contains(value))
    });
    kept.join("&")
}

fn with_query(uri: &Uri, query: &str) -> Option<Uri> {
    let target = PathAndQuery::try_from(format!("{}?{query}", uri.path())).ok()?;
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target);
    Uri::from_parts(parts).ok()
}

/// The filter for the rows that the caller may read, or `None` if the caller may read them all.
pub(crate) fn visible_rows(app: &App, caller: &Caller, view: &str) -> Option<RowFilter> {
    (!caller.may(Need::View(view))).then(|| RowFilter(granted(app, caller, view)))
}

/// Replaces a row that the caller may not read with a 404.
pub(crate) fn hide_foreign_row(
    app: &App,
    rules: &Rules,
    parts: &request::Parts,
    answered: Answered,
) -> Answered {
    let Some(caller) = caller(parts) else {
        return answered;
    };
    let [view] = rules.parameters(parts.uri.path());
    let view = percent_decode_str(view).decode_utf8_lossy();
    let Some(RowFilter(granted)) = visible_rows(app, caller, &view) else {
        return answered;
    };
    let reply = match answered {
        Ok(reply) if reply.status() == StatusCode::OK => reply,
        other => return other,
    };
    let row: Value = serde_json::from_slice(reply.body()).unwrap_or_default();
    let is_granted = |filter: &ColumnFilter| match &row[&filter.column] {
        Value::Array(items) if filter.is_list => items.iter().any(|item| shows(filter, item)),
        value => shows(filter, value),
    };
    if granted.iter().any(is_granted) {
        return Ok(reply);
    }
    let lag = Lag::default();
    let missing = Problem::from(ViewError::NoRow { lag });
    Err(Box::new(missing.with("lag", row["lag"].clone())))
}

/// Whether the filter has a value as an answer shows it, which is its canonical text.
fn shows(filter: &ColumnFilter, value: &Value) -> bool {
    match value {
        Value::String(text) => filter.contains(text),
        Value::Number(_) | Value::Bool(_) => filter.values.contains(&value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => false,
    }
}
