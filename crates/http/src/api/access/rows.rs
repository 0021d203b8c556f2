//! Restricts a caller to their own rows of a view (`view:NAME?COLUMN=VALUE`).
//!
//! A request for a page or a change stream gets a filter, which is forwarded with the query. A filter on a single value
//! of a single column goes into the query string, which members of every release understand. Any other filter becomes a
//! [`RowFilter`]. A request for a single row gets no filter: the row is read first, and then shown or hidden.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::uri::{PathAndQuery, Uri};
use http::{StatusCode, request};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use phalanx_auth::{Caller, Match, Need, Scope};
use phalanx_projection::{
    ColumnFilter, GRANTED_PREFIX, Lag, LinkGrants, RowFilter, ViewError, named_links,
};
use serde_json::Value;

use super::{caller, check, claims};
use crate::api::app::App;
use crate::api::sse::is_polyfill_parameter;
use crate::request::query;
use crate::response::Answered;
use crate::response::problem::Problem;
use crate::routes::{Permission, Rules};

/// Adds a row filter to the request of a caller who may not read all rows of `view`.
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
    let require_all_rows = || check(app, caller, Need::View(view));
    let granted = caller.row_filters(view);
    if granted.is_empty() {
        return require_all_rows();
    }
    if permission == Permission::ViewRow {
        return claims::require_read(caller, Need::View(view));
    }
    let sent = parts.uri.query().unwrap_or_default().to_owned();
    let pairs = query::pairs(Some(&sent))?;
    let scope_of = |name: &str| granted.iter().find(|(column, _)| *column == name);
    let is_named = pairs.iter().any(|(name, _)| scope_of(name).is_some());
    let own = pairs.iter().find_map(|(name, value)| {
        let (column, scope) = scope_of(name)?;
        scope.contains(value).then_some((*column, &**value))
    });
    if is_named && own.is_none() {
        let columns: Vec<&str> = granted.iter().map(|(column, _)| *column).collect();
        let columns = columns.join("` or `");
        let hint = format!("or set the filter `{columns}` to a value that the caller may read");
        return require_all_rows().map_err(|problem| Box::new(problem.and(&hint)));
    }
    if own.is_none() {
        claims::require_read(caller, Need::View(view))?;
    }
    let Some((column, value)) = own.or_else(|| only_value(&granted)) else {
        let columns = granted
            .iter()
            .map(|(name, it)| column_filter(app, view, name, it));
        let filter = RowFilter(columns.collect());
        parts.extensions.insert(Arc::new(filter));
        return Ok(());
    };
    // A change stream accepts a query-string filter only on the key column. The column also must not be named like a
    // parameter that `EventSource` polyfills add, because such parameters may be dropped.
    let is_key = app
        .served()
        .view_keys
        .get(view)
        .is_some_and(|key| key == column);
    let fits_query =
        permission == Permission::ViewPage || (is_key && !is_polyfill_parameter(column));
    let fits_query = fits_query && !app.served().is_list(view, column);
    let rewritten = match (fits_query, is_named) {
        (true, true) => return Ok(()),
        (true, false) => {
            let value = utf8_percent_encode(value, NON_ALPHANUMERIC);
            // `GRANTED_PREFIX` marks a filter that comes from a permission.
            let is_marked = permission == Permission::ViewPage;
            let prefix = if is_marked { GRANTED_PREFIX } else { "" };
            format!("{prefix}{column}={value}&{sent}")
        }
        (false, _) => {
            let scope = Scope::from_iter([Match::Exactly(value.to_owned())]);
            let filter = RowFilter(vec![column_filter(app, view, column, &scope)]);
            parts.extensions.insert(Arc::new(filter));
            without(&sent, column, value)
        }
    };
    let Some(uri) = with_query(&parts.uri, &rewritten) else {
        return require_all_rows();
    };
    parts.uri = uri;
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
        let granted = caller.row_filters(target);
        let filter = if granted.is_empty() || caller.may(Need::View(target)) {
            check(app, caller, Need::View(target))?;
            None
        } else {
            let columns = granted
                .iter()
                .map(|(name, it)| column_filter(app, target, name, it));
            Some(RowFilter(columns.collect()))
        };
        grants.insert(target.clone(), filter);
    }
    parts.extensions.insert(LinkGrants::Only(grants));
    Ok(())
}

/// The column and value, if the grants allow exactly one value of one column.
fn only_value<'a>(granted: &'a [(&'a str, Scope)]) -> Option<(&'a str, &'a str)> {
    let [(column, scope)] = granted else {
        return None;
    };
    match scope.matches() {
        [Match::Exactly(value)] => Some((*column, value.as_str())),
        _ => None,
    }
}

fn column_filter(app: &App, view: &str, column: &str, scope: &Scope) -> ColumnFilter {
    let (mut values, mut prefixes) = (Vec::new(), Vec::new());
    for part in scope.matches() {
        match part {
            Match::Any => prefixes.push(String::new()),
            Match::Exactly(value) => values.push(value.clone()),
            Match::Prefix(prefix) => prefixes.push(prefix.clone()),
        }
    }
    ColumnFilter {
        column: column.to_owned(),
        values,
        prefixes,
        is_list: app.served().is_list(view, column),
    }
}

/// Removes `column=value` from a query, in any percent-encoding.
fn without(sent: &str, column: &str, value: &str) -> String {
    let mut kept: Vec<&str> = sent.split('&').collect();
    kept.retain(|pair| {
        let decoded = query::pairs(Some(*pair)).unwrap_or_default();
        !decoded.iter().any(|it| it.0 == column && it.1 == value)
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
    let granted = caller.row_filters(view);
    let columns = granted
        .iter()
        .map(|(name, it)| column_filter(app, view, name, it));
    (!caller.may(Need::View(view))).then(|| RowFilter(columns.collect()))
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
    if caller.may(Need::View(&view)) {
        return answered;
    }
    let reply = match answered {
        Ok(reply) if reply.status() == StatusCode::OK => reply,
        other => return other,
    };
    let row: Value = serde_json::from_slice(reply.body()).unwrap_or_default();
    let granted = caller.row_filters(&view);
    let is_granted = |(column, scope): &(&str, Scope)| match &row[*column] {
        Value::Array(items) if app.served().is_list(&view, column) => {
            items.iter().any(|item| is_in(scope, item))
        }
        value => is_in(scope, value),
    };
    if granted.iter().any(is_granted) {
        return Ok(reply);
    }
    let lag = Lag::default();
    let missing = Problem::from(ViewError::NoRow { lag });
    Err(Box::new(missing.with("lag", row["lag"].clone())))
}

/// Whether `scope` allows `value`. As in page queries, a prefix matches only strings.
fn is_in(scope: &Scope, value: &Value) -> bool {
    let is_value = |text: &str| match value {
        Value::Number(number) => {
            (text.parse::<i64>()).is_ok_and(|own| number.as_i64() == Some(own))
        }
        Value::Bool(yes) => text.parse::<bool>() == Ok(*yes),
        _ => false,
    };
    match value {
        Value::String(text) => scope.contains(text),
        _ => {
            (scope.matches().iter()).any(|it| matches!(it, Match::Exactly(text) if is_value(text)))
        }
    }
}
