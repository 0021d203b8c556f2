//! `/v1/modules`: deploys JavaScript modules, rolls them back and shows them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderName, HeaderValue, StatusCode, request};
use phalanx_actors::modules::contracts::Item;
use phalanx_actors::request::Failure;
use phalanx_actors::text::as_utf8;
use phalanx_answers::modules::{
    Activate, ActiveModule, AllDeployed, Deployed, ModuleActivation, ModuleList, Sources,
    UniqueStatus,
};
use phalanx_auth::Need;
use phalanx_cluster::unique;
use phalanx_modules::{Candidate, DeployError, DeployOptions, Deployment, Installed, Modules};
use serde::Serialize;
use serde_json::json;

use crate::api::Endpoint;
use crate::api::access::{caller, claims, require};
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
/// The media type that the OpenAPI document declares for module source code. Client generators reject
/// `text/javascript`.
const BYTES: &str = "application/octet-stream";
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The name and description of each query parameter of a deployment.
const OPTIONS: [(&str, &str); 4] = [
    (
        "dry_run",
        "Runs the checks and reports what the deployment would change, without activating it.",
    ),
    (
        "accept_loss",
        "Allows removing a field or a value that is present in stored events or pending commands. Also allows a version \
         that removes a protection or an import that the active one has used, whose `present` fails on stored states, or \
         whose `unique` function loses all values.",
    ),
    (
        "keep_rows",
        "Does not rebuild views whose code has changed, except views of a state.",
    ),
    (
        "refold",
        "Allows the new code to compute different states from the stored events, although `stateVersion` is \
         unchanged.",
    ),
];

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let options =
        || OPTIONS.map(|(name, text)| operation::query(name, text, json!({"type": "boolean"})));
    let refusals = [403, 409, 422, 500, 503, 504, 507];
    vec![
        Endpoint::get("/v1/modules", list)
            .access(Permission::SomeDeploy, NodeRole::Any)
            .describe("listModules", Tag::MODULES, "List the modules")
            .reply::<ModuleList>(200, "The modules that the caller may deploy.")
            .problems(&[400, 503]),
        Endpoint::post("/v1/modules", deploy_all)
            .access(Permission::SomeDeploy, NodeRole::Any)
            .describe("deployModules", Tag::MODULES, "Deploy several modules in one step")
            .details("Either all of the modules become active, or none does. Types, views and publications may \
                move between them.")
            .parameters(options())
            .body::<Sources>()
            .reply::<AllDeployed>(201, "The modules are active, and at least one is new.")
            .reply::<AllDeployed>(200, "The sources were already stored and are now active, or this was a dry run.")
            .problems(&refusals),
        Endpoint::get("/v1/modules/{module}", show)
            .access(Permission::Deploy, NodeRole::Any)
            .describe("readModule", Tag::MODULES, "Show a module")
            .reply::<ActiveModule>(200, "The module's active version.")
            .problems(&[400, 404, 503]),
        Endpoint::put("/v1/modules/{module}", deploy)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "deployModule",
                Tag::MODULES,
                "Check, store and activate a module",
            )
            .details("The body is the source, which may also be sent as `text/javascript`. After a success, every \
                later command is decided by this version.")
            .parameters(options())
            .body_file(BYTES)
            .reply::<Deployed>(201, "The new version is active.")
            .reply::<Deployed>(
                200,
                "This source was already stored and its version is now active, or this was a dry run.",
            )
            .problems(&refusals),
        Endpoint::post("/v1/modules/{module}/activate", activate)
            .access(Permission::Deploy, NodeRole::Any)
            .describe(
                "activateModule",
                Tag::MODULES,
                "Activate a stored version, with the same checks as a deployment",
            )
            .parameters(options())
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
            .response(Response::text(JAVASCRIPT, "The source code, as it was deployed."))
            .problems(&[400, 404, 500, 503]),
    ]
}

impl RequestBody for Sources {
    const EXPECTED: &str = r#"{"modules": {<name>: <its source>}}"#;
}

impl RequestBody for Activate {
    const EXPECTED: &str = r#"{"version": <its number>}"#;
}

fn describe(installed: &Installed, name: &str) -> Option<ActiveModule> {
    let (entry, module) = (installed.index.modules.get(name)?, installed.module(name)?);
    let (version, manifest) = (entry.active()?, module.manifest());
    let path = |item: &Item| item.part().path_in(&item.module);
    Some(ActiveModule {
        name: name.to_owned(),
        version: entry.active_number(),
        sha256: version.sha256.clone(),
        description: manifest.description.clone(),
        deployed_at: version.deployed_at,
        deployed_by: version.deployed_by.clone(),
        aggregates: manifest
            .aggregates
            .iter()
            .map(|it| it.name.clone())
            .collect(),
        transactions: Vec::from_iter(manifest.transactions.iter().map(|it| it.body.name.clone())),
        inboxes: manifest.inboxes.iter().map(|it| it.name.clone()).collect(),
        calls: manifest
            .calls
            .iter()
            .map(|it| it.input.name.clone())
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
        exports: module.exports().iter().map(path).collect(),
        imports: manifest.imports.iter().map(path).collect(),
        unbounded: manifest.is_unbounded(),
        versions: (1..=entry.latest_number()).collect(),
        activations: Vec::new(),
        check: None,
        unique: Vec::new(),
        unique_error: None,
    })
}

async fn list(State(app): AppState, _: NoQuery, parts: request::Parts) -> Answered {
    let installed = newest(&app).await?;
    let may_see = |name: &&String| caller(&parts).is_none_or(|it| it.may(Need::Deploy(name)));
    let names = installed.index.modules.keys().filter(may_see);
    rendered(&ModuleList {
        modules: names
            .filter_map(|name| describe(&installed, name))
            .collect(),
    })
}

async fn show(State(app): AppState, Segments([name]): Segments<1>, _: NoQuery) -> Answered {
    let installed = newest(&app).await?;
    let module = decode(&name).and_then(|name| describe(&installed, &name));
    let mut module = module.ok_or_else(unknown)?;
    let modules = find(&app)?;
    let (check, status) = tokio::join!(
        Box::pin(modules.check_status(&installed, &module.name)),
        Box::pin(unique_status(&app, &installed, &module.name)),
    );
    module.check = Some(check);
    for (version, time) in installed.activations(&module.name) {
        module.activations.push(ModuleActivation { version, time });
    }
    match status {
        Ok(status) => module.unique = status,
        Err(failure) => module.unique_error = Some(failure.to_string()),
    }
    rendered(&module)
}

/// Returns the unique-value status of the aggregate types that `module` defines. Other types are left out,
/// because a status reveals aggregate ids.
async fn unique_status(
    app: &App,
    installed: &Installed,
    module: &str,
) -> Result<Vec<UniqueStatus>, Failure> {
    let own = match installed.module(module) {
        Some(module) => module.manifest().aggregates.as_slice(),
        None => &[],
    };
    if own.iter().all(|it| it.unique.is_empty()) {
        return Ok(Vec::new());
    }
    let within = STATUS_TIMEOUT.min(app.limits.answer_within() / 2);
    let mut all = unique::status(&app.router, within).await?;
    all.retain(|status| own.iter().any(|it| it.name == status.aggregate_type));
    Ok(all)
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
    run_one(&app, &parts, &name, Candidate::Source(source)).await
}

async fn activate(
    State(app): AppState,
    Segments([name]): Segments<1>,
    parts: request::Parts,
    JsonBody(Activate { version }): JsonBody<Activate>,
) -> Answered {
    run_one(&app, &parts, &name, Candidate::Version(version)).await
}

async fn deploy_all(
    State(app): AppState,
    parts: request::Parts,
    JsonBody(Sources { modules }): JsonBody<Sources>,
) -> Answered {
    if modules.is_empty() {
        return rendered(&AllDeployed {
            modules: Vec::new(),
        });
    }
    let mut candidates = BTreeMap::new();
    for (name, source) in modules {
        claims::decide(&app, &parts, |parts| {
            require(&app, parts, Need::Deploy(&name))
        })
        .await?;
        candidates.insert(
            name,
            Candidate::Source(source.trim_start_matches('\u{feff}').into()),
        );
    }
    let modules = run(&app, &parts, candidates).await?;
    answer(modules.iter().any(|it| it.is_new), &AllDeployed { modules })
}

async fn run_one(app: &App, parts: &request::Parts, name: &str, candidate: Candidate) -> Answered {
    let name = decode(name).unwrap_or_default().into_owned();
    let deployed = run(app, parts, [(name, candidate)].into()).await?;
    answer(deployed[0].is_new, &deployed[0])
}

fn answer(is_new: bool, body: &impl Serialize) -> Answered {
    let mut reply = rendered(body)?;
    if is_new {
        *reply.status_mut() = StatusCode::CREATED;
    }
    Ok(reply)
}

async fn run(
    app: &App,
    parts: &request::Parts,
    candidates: BTreeMap<String, Candidate>,
) -> Result<Vec<Deployed>, Box<Problem>> {
    let modules = find(app)?;
    if !modules.allows_deployments {
        let detail = "this node does not accept deployments; configure `[auth]`, listen on loopback, or set \
                      `[modules] allow_deploy = true`";
        return Err(Box::new(Problem::new(Code::Forbidden, detail)));
    }
    let values = query::parse(parts.uri.query(), OPTIONS.map(|(name, _)| name))?;
    let flag = |at: usize| {
        values[at]
            .as_ref()
            .map_or(Ok(false), |it| query::boolean(OPTIONS[at].0, it))
    };
    let options = DeployOptions {
        dry_run: flag(0)?,
        accept_loss: flag(1)?,
        keep_rows: flag(2)?,
        refold: flag(3)?,
    };
    for (name, candidate) in &candidates {
        if matches!(candidate, Candidate::Source(_)) {
            phalanx_modules::check_name(name)
                .map_err(|error| Problem::new(Code::ModuleInvalid, error.to_string()))?;
        }
    }
    let principal = caller(parts).map(|it| it.principal().to_owned());
    let permitted = caller(parts).filter(|it| !it.may_deploy_all()).map(|it| {
        let installed = modules.installed();
        let names = installed.index.modules.keys();
        names
            .filter(|name| it.may(Need::Deploy(name)))
            .cloned()
            .collect()
    });
    let deployment = Deployment {
        candidates,
        options,
        principal,
        permitted,
        claims: claims::sources(app),
        authenticator: app.callers.authenticator.clone(),
    };
    let deployed = Arc::clone(modules).deploy(deployment, app.outbox.clone());
    Ok(deployed.await.map_err(refusal)?)
}

fn refusal(error: DeployError) -> Problem {
    let detail = error.to_string();
    match error {
        DeployError::Unknown(_) => Problem::new(Code::UnknownModule, detail),
        DeployError::Invalid(_) => Problem::new(Code::ModuleInvalid, detail),
        DeployError::Forbidden(_) => Problem::new(Code::Forbidden, detail),
        DeployError::Incompatible(reasons, plan) => {
            let problem =
                Problem::new(Code::ModuleIncompatible, detail).with("reasons", json!(reasons));
            match plan {
                Some(plan) => problem.with("plan", json!(plan)),
                None => problem,
            }
        }
        DeployError::Failed(failure) => failure.into(),
        DeployError::Unfinished(_) => Problem::new(Code::OutcomeUnknown, detail),
    }
}

pub(super) fn find(app: &App) -> Result<&Arc<Modules>, Problem> {
    let missing = || Problem::new(Code::NotFound, "this server runs no modules");
    app.modules.as_ref().ok_or_else(missing)
}

pub(super) async fn newest(app: &App) -> Result<Arc<Installed>, Problem> {
    Ok(Box::pin(find(app)?.newest(app.limits.answer_within())).await?)
}

pub(super) fn unknown() -> Problem {
    Problem::new(
        Code::UnknownModule,
        "there is no such module or version; /v1/modules lists them",
    )
}

/// A request body that holds a module's source. Its `Content-Type` must be JavaScript or
/// `application/octet-stream`.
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
