//! Parses the body of `POST /v1/live`, and authorizes each query in it like a GET request for the query's path.

use std::collections::{BTreeMap, BTreeSet};

use http::{Request, Uri};
use phalanx_actors::names::Position;
use phalanx_auth::Caller;
use phalanx_projection::{LinkGrants, LiveQuery, Offsets, ViewError, named_links};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::api::access;
use crate::api::app::App;
use crate::api::extract::RequestBody;
use crate::api::positions::{require_not_lost, require_resumable};
use crate::api::query_proxy::{link_grants, row_filter};
use crate::api::segments::decode;
use crate::api::views::{PAGE_PATH, ROW_PATH, freshness, positions};
use crate::request::framing::MAX_TARGET_BYTES;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::routes::operation::{object, string};
use crate::routes::{NodeRole, Permission, Rules};

const MAX_QUERIES: usize = 100;
const MAX_NAME_BYTES: usize = 200;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LiveRequest {
    queries: BTreeMap<String, String>,
    #[serde(default)]
    cursors: BTreeMap<String, String>,
}

impl RequestBody for LiveRequest {
    const EXPECTED: &'static str =
        r#"{"queries": {"NAME": "/v1/views/..."}, "cursors": {"NAME": "..."}}"#;
}

impl LiveRequest {
    pub(super) fn schema() -> Value {
        let by_name = |description: &str| json!({"type": "object", "additionalProperties": string(), "description": description});
        let properties = json!({
            "queries": by_name("Up to 100 paths of views or rows, with their query strings, each under a name of your choice."),
            "cursors": by_name("To resume a stream, send the last `cursor` received for each query. Each query's results \
             will be at least as recent as its cursor."),
        });
        let mut schema = object(&["queries"], properties);
        schema["examples"] = json!([{"queries": {"first": "/v1/views/accounts?limit=5"}}]);
        schema
    }

    pub(super) fn validate(&self) -> Result<(), Problem> {
        let is_name = |name: &String| (1..=MAX_NAME_BYTES).contains(&name.len());
        let detail = if !(1..=MAX_QUERIES).contains(&self.queries.len()) {
            format!("a stream takes 1 to {MAX_QUERIES} queries")
        } else if !self.queries.keys().all(is_name) {
            format!("the name of a query must be 1 to {MAX_NAME_BYTES} bytes long")
        } else {
            return Ok(());
        };
        Err(Problem::new(Code::MalformedBody, detail).with("pointer", "/queries"))
    }

    /// The number of queries without a resume cursor.
    pub(super) fn count_new(&self) -> usize {
        let names = self.queries.keys();
        names.filter(|it| !self.cursors.contains_key(*it)).count()
    }

    /// Each query's name with its target or its permanent error.
    ///
    /// # Errors
    /// 503 when this node cannot verify a position.
    pub(super) async fn targets(
        self,
        app: &App,
    ) -> Result<Vec<(String, Result<Target, Problem>)>, Problem> {
        let deadline = Instant::now() + app.limits.answer_within();
        let (mut targets, mut verified) = (Vec::new(), BTreeSet::new());
        for (name, path) in self.queries {
            let target = async {
                let (mut target, after) = Target::parse(app, &path)?;
                let cursor = self.cursors.get(&name).map(|text| parse_cursor(text));
                for &position in cursor.transpose()?.iter().flatten().chain(&after) {
                    if !verified.contains(&(position.shard, position.number)) {
                        require_shard(app, position)?;
                        require_resumable(app, position, deadline).await?;
                        verified.insert((position.shard, position.number));
                    }
                    target.floor.extend([position]);
                }
                for position in after {
                    require_not_lost(app, position, deadline).await?;
                }
                Ok::<_, Problem>(target)
            };
            match Box::pin(target).await {
                Err(problem) if problem.code().describe().status.is_server_error() => {
                    return Err(problem);
                }
                target => targets.push((name, target)),
            }
        }
        Ok(targets)
    }
}

/// Parses a live query's cursor, written as `lower/upper` or just `upper`, and returns the positions in `upper`.
fn parse_cursor(text: &str) -> Result<Vec<Position>, Problem> {
    let upper = text.split_once('/').map_or(text, |(_, upper)| upper);
    positions(upper)
        .map_err(|_| Problem::query("cursors", "this is not the cursor of a live query"))
}

fn require_shard(app: &App, position: Position) -> Result<(), Problem> {
    if position.shard < app.router.shards() {
        return Ok(());
    }
    let detail = format!("position {position} refers to a shard that this cluster does not have");
    Err(Problem::new(Code::PositionUnknown, detail).with("position", position.to_string()))
}

/// One parsed query.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) uri: Uri,
    pub(super) view: String,
    key: Option<String>,
    /// The offsets that the next result must reflect.
    pub(super) floor: Offsets,
}

impl Target {
    /// Returns the query and its `after` positions.
    fn parse(app: &App, path: &str) -> Result<(Self, Vec<Position>), Problem> {
        let invalid = || {
            let detail = "a query must be a percent-encoded path of at most 8 KiB: /v1/views/VIEW or \
             /v1/views/VIEW/KEY, with an optional query string";
            Problem::query("queries", detail)
        };
        if !path.starts_with("/v1/views/") || path.len() > MAX_TARGET_BYTES || path.contains('#') {
            return Err(invalid());
        }
        let (parts, ()) = Request::get(path)
            .body(())
            .map_err(|_| invalid())?
            .into_parts();
        let text = |segment| decode(segment).map(String::from).ok_or_else(invalid);
        let (view, key) = match parts.uri.path().split('/').skip(3).collect::<Vec<_>>()[..] {
            [view] => (text(view)?, None),
            [view, key] if !matches!(key, "" | "changes") => (text(view)?, Some(text(key)?)),
            _ => return Err(invalid()),
        };
        let (fresh, rest, _) = freshness(app, &parts)?;
        if let Some((name, _)) = rest.first().filter(|_| key.is_some()) {
            return Err(Problem::query(
                name,
                format!("unknown query parameter `{name}`"),
            ));
        }
        let (uri, floor) = (parts.uri, Offsets::default());
        Ok((
            Self {
                uri,
                view,
                key,
                floor,
            },
            fresh.after,
        ))
    }

    /// Authorizes the query for `caller`. Returns the query with the caller's row filters applied, and the names of the
    /// views that it reads: first its own view, then the linked ones.
    pub(super) fn authorize(
        &self,
        app: &App,
        caller: Option<&Caller>,
    ) -> Result<(LiveQuery, Vec<String>), Box<Problem>> {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.uri = self.uri.clone();
        let rules = match self.key {
            Some(_) => Rules::new(ROW_PATH, Permission::ViewRow, NodeRole::Views),
            None => Rules::new(PAGE_PATH, Permission::ViewPage, NodeRole::Views),
        };
        if let Some(caller) = caller {
            access::authorize(app, caller, &rules, &mut parts)?;
        }
        let rows = match self.key {
            Some(_) => caller.and_then(|caller| access::visible_rows(app, caller, &self.view)),
            None => row_filter(&parts).map(|filter| (**filter).clone()),
        };
        let (_, pairs, _) = freshness(app, &parts)?;
        let (served, followed) = (app.served(), named_links(&pairs));
        let links = served
            .view_links
            .get(self.view.as_str())
            .ok_or(ViewError::Unknown)?;
        let links = links
            .iter()
            .filter(|(name, _)| followed.contains(name.as_str()));
        let mut views = vec![self.view.clone()];
        views.extend(links.map(|(_, view)| view.clone()));
        // Even without an access policy, restrict the query's links to `views`, since only those are watched for
        // changes. While a view is rebuilt, its old rows may still link to some other view.
        let grants = link_grants(&parts).cloned().unwrap_or_else(|| {
            let watched = views.iter().skip(1).map(|view| (view.clone(), None));
            LinkGrants::Only(watched.collect())
        });
        let owned = pairs
            .iter()
            .map(|(name, value)| (name.to_string().into(), value.to_string().into()));
        let query = LiveQuery {
            view: self.view.clone(),
            key: self.key.clone(),
            pairs: owned.collect(),
            rows,
            links: grants,
        };
        Ok((query, views))
    }
}
