//! `/v1/modules`: deploys JavaScript modules, rolls them back and shows them.

use std::sync::Arc;

use axum::extract::State;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderName, HeaderValue, StatusCode, request};
use phalanx_actors::format::variant::as_utf8;
use phalanx_auth::Need;
use phalanx_modules::{Candidate, DeployError, Deployed, Deployment, Installed, Modules};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::api::Endpoint;
use crate::api::access::caller;
use crate::api::app::App;
use crate::api::extract::{AppState, JsonBody, NoQuery, RequestBody, Segments};
use crate::api::segments::decode;
use crate::request::query;
use crate::response::code::Code;
use crate::response::problem::Problem;
use crate::response::{Answered, rendered, typed};
use crate::routes::operation::{self, Response, Tag};
use crate::routes::{NodeRole, Permission};

const JAVASCRIPT: &str = "text/javascript";
/// What the OpenAPI document names for a source, because generators of clients refuse the other.
const BYTES: &str = "application/octet-stream";

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let dry_run = || {
        [operation::query(
            "dry_run",
            "Only checks.",
            json!({"type": "boolean"}),
        )]
    };
    let refusals = [403, 409, 422, 500, 503, 504, 507];
    vec![
        Endpoint::get("/v1/modules", list)
            .access(Permission::SomeDeploy, NodeRole::Any)
            .describe("listModules", Tag::MODULES, "List the modules")
            .reply::<Listed>(200, "Those that the caller may deploy.")
            .problems(&[400, 503]),
        Endpoint::get("/v1/modules/{module}", show)
            .access(Permission::Deploy, NodeRole::Any)
            .describe("readModule", Tag::MODULES, "Show a module")
            .reply::<ActiveModule>(200, "Its active version.")
            .problems(&[400, 404, 503]),
        Endpoint::put("/v1/modules/{module}", deploy)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "deployModule",
                Tag::MODULES,
                "Check, store and activate a module",
            )
            .details("The body is the source, also as `text/javascript`. After a success, every later command is decided by this version.")
            .parameters(dry_run())
            .body_file(BYTES)
            .reply::<Deployed>(201, "The new version is active.")
            .reply::<Deployed>(
                200,
                "These bytes were stored before, and their version is active; or a dry run.",
            )
            .problems(&refusals),
        Endpoint::post("/v1/modules/{module}/activate", activate)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "activateModule",
                Tag::MODULES,
                "Activate a stored version, with the checks of a deployment",
            )
            .parameters(dry_run())
            .body::<Activate>()
            .reply::<Deployed>(200, "The version is active.")
            .problems(&[404])
            .problems(&refusals),
        Endpoint::get("/v1/modules/{module}/versions/{version}", source)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "readModuleSource",
                Tag::MODULES,
                "Get the source of a version",
            )
            .response(Response::text(JAVASCRIPT, "As it was deployed."))
            .problems(&[400, 404, 500, 503]),
    ]
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct Listed {
    modules: Vec<ActiveModule>,
}

/// A module, as of its active version.
#[derive(Debug, Serialize, JsonSchema)]
struct ActiveModule {
    name: String,
    version: u64,
    /// Of the source.
    sha256: String,
    description: String,
    /// When this version was first deployed.
    #[schemars(extend("format" = "date-time"))]
    deployed_at: String,
    /// Null without `[auth]`.
    deployed_by: Option<String>,
    aggregates: Vec<String>,
    views: Vec<String>,
    publications: Vec<String>,
    /// All that are stored.
    versions: Vec<u64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
struct Activate {
    version: u64,
}

impl RequestBody for Activate {
    const EXPECTED: &str = r#"{"version": <its number>}"#;
}

fn describe(installed: &Installed, name: &str) -> Option<ActiveModule> {
    let (entry, manifest) = (
        installed.index.modules.get(name)?,
        installed.module(name)?.manifest(),
    );
    let version = entry.active()?;
    Some(ActiveModule {
        name: name.to_owned(),
        version: entry.active_number(),
        sha256: version.sha256.clone(),
        description: manifest.description.clone(),
        deployed_at: version.deployed_at.to_string(),
        deployed_by: version.deployed_by.clone(),
        aggregates: manifest
            .aggregates
            .iter()
            .map(|it| it.name.clone())
            .collect(),
        views: manifest
            .views
            .iter()
            .map(|it| it.reader.name.clone())
            .collect(),
        publications: manifest
            .publications
            .iter()
            .map(|it| it.reader.name.clone())
            .collect(),
        versions: (1..=entry.versions.len() as u64).collect(),
    })
}

async fn list(State(app): AppState, _: NoQuery, parts: request::Parts) -> Answered {
    let installed = newest(&app).await?;
    let may_see = |name: &&String| caller(&parts).is_none_or(|it| it.may(Need::Deploy(name)));
    let names = installed.index.modules.keys().filter(may_see);
    rendered(&Listed {
        modules: names
            .filter_map(|name| describe(&installed, name))
            .collect(),
    })
}

async fn show(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let installed = newest(&app).await?;
    rendered(
        &decode(&name)
            .and_then(|name| describe(&installed, &name))
            .ok_or_else(unknown)?,
    )
}

async fn source(
    State(app): AppState,
    Segments([name, version]): Segments<2>,
    _: NoQuery,
) -> Answered {
    let (name, version) = decode(&name)
        .zip(version.parse().ok())
        .ok_or_else(unknown)?;
    let source = Box::pin(find(&app)?.source(&name, version))
        .await
        .map_err(Problem::from)?;
    let source = source.ok_or_else(unknown)?.to_string();
    let mut reply = typed(StatusCode::OK, "text/javascript; charset=utf-8", source);
    (reply.headers_mut()).insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(reply)
}

async fn deploy(
    State(app): AppState,
    Segments([name]): Segments<1>,
    parts: request::Parts,
    body: SourceBody,
) -> Answered {
    let source = std::str::from_utf8(&as_utf8(&body.0)).map(Arc::from);
    let source = source.map_err(|error| {
        Problem::new(
            Code::ModuleInvalid,
            format!("the source is not UTF-8: {error}"),
        )
    })?;
    run(&app, &parts, &name, Candidate::Source(source)).await
}

async fn activate(
    State(app): AppState,
    Segments([name]): Segments<1>,
    parts: request::Parts,
    JsonBody(Activate { version }): JsonBody<Activate>,
) -> Answered {
    run(&app, &parts, &name, Candidate::Version(version)).await
}

async fn run(app: &App, parts: &request::Parts, name: &str, candidate: Candidate) -> Answered {
    let modules = find(app)?;
    if !modules.allows_deployments {
        let detail = "this node takes no deployments; they need `[auth]` or a listener on loopback, or else \
                      `[modules] allow_deploy = true`";
        return Err(Box::new(Problem::new(Code::Forbidden, detail)));
    }
    let [dry_run] = query::parse(parts.uri.query(), ["dry_run"])?;
    let dry_run = dry_run.map_or(Ok(false), |it| query::boolean("dry_run", &it))?;
    let name = decode(name).unwrap_or_default().into_owned();
    if matches!(candidate, Candidate::Source(_)) {
        phalanx_modules::check_name(&name)
            .map_err(|error| Problem::new(Code::ModuleInvalid, error.to_string()))?;
    }
    let principal = caller(parts).map(|it| it.principal().to_owned());
    let deployment = Deployment {
        name,
        candidate,
        dry_run,
        principal,
    };
    let deployed = Arc::clone(modules)
        .deploy(deployment, app.outbox.clone())
        .await;
    let deployed = deployed.map_err(refusal)?;
    let mut reply = rendered(&deployed)?;
    if deployed.is_new {
        *reply.status_mut() = StatusCode::CREATED;
    }
    Ok(reply)
}

fn refusal(error: DeployError) -> Problem {
    let detail = error.to_string();
    match error {
        DeployError::Unknown(_) => Problem::new(Code::UnknownModule, detail),
        DeployError::Invalid(_) => Problem::new(Code::ModuleInvalid, detail),
        DeployError::Incompatible(reasons) => {
            Problem::new(Code::ModuleIncompatible, detail).with("reasons", json!(reasons))
        }
        DeployError::Failed(failure) => failure.into(),
        DeployError::Unfinished(_) => Problem::new(Code::OutcomeUnknown, detail),
    }
}

fn find(app: &App) -> Result<&Arc<Modules>, Problem> {
    let missing = || Problem::new(Code::NotFound, "this server runs no modules");
    app.modules.as_ref().ok_or_else(missing)
}

async fn newest(app: &App) -> Result<Arc<Installed>, Problem> {
    Ok(Box::pin(find(app)?.newest(app.limits.answer_within())).await?)
}

fn unknown() -> Problem {
    Problem::new(
        Code::UnknownModule,
        "there is no such module or version; /v1/modules lists them",
    )
}

/// A body that is declared to be JavaScript.
struct SourceBody(Bytes);

impl<S: Sync> axum::extract::FromRequest<S> for SourceBody {
    type Rejection = Box<Problem>;

    async fn from_request(request: axum::extract::Request, _: &S) -> Result<Self, Self::Rejection> {
        let declared = request
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|it| it.to_str().ok());
        let media_type = declared
            .and_then(|it| it.split(';').next())
            .unwrap_or_default()
            .trim();
        if ![JAVASCRIPT, "application/javascript", BYTES]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(media_type))
        {
            let detail = "send a module's source with `Content-Type: text/javascript`";
            return Err(Box::new(Problem::media(
                HeaderName::from_static("accept"),
                JAVASCRIPT,
                detail,
            )));
        }
        let bytes = axum::body::to_bytes(request.into_body(), usize::MAX).await;
        Ok(Self(bytes.map_err(|error| {
            Problem::new(Code::Internal, error.to_string())
        })?))
    }
}
