//! A cluster with two tenants who sign in with JWTs, and their data.
//!
//! Each tenant has a secret, which appears in its principal, events, and private ids and idempotency keys.
//! The other tenant never sends that secret, so must never receive it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use harness::cluster::Cluster;
use harness::http::{Client, Request, Response, command_target};
use harness::node::NodeSetup;
use harness::probes::Names;
use harness::{client, temp_dir, wait};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use crate::auth::providers::signer::Signer;
use crate::auth::{SOON, block, by};

const ISSUER: &str = "urn:example:issuer";

/// A policy and an issuer, in files.
pub(super) struct Auth {
    signer: Signer,
    policy: PathBuf,
    keys: PathBuf,
}

impl Auth {
    /// The policy has `roles`, and the API token of `root`.
    pub(super) fn new(directory: &Path, roles: &str) -> Self {
        let signer = Signer::new("k1");
        let (policy, keys) = (directory.join("policy.toml"), directory.join("jwks.json"));
        let root = block("root", "admin");
        let text = format!("schedule = true\n{roles}\n[roles.admin]\nallow = [\"*\"]\n{root}");
        fs::write(&policy, text).unwrap();
        fs::write(&keys, signer.key_set().to_string()).unwrap();
        Self {
            signer,
            policy,
            keys,
        }
    }

    pub(super) fn apply(&self, setup: NodeSetup) -> NodeSetup {
        let keys = self.keys.display();
        let issuers = format!("[{{url = '{ISSUER}', audience = 'phalanx', jwks_file = '{keys}'}}]");
        let setup = setup.set("AUTH__POLICY_FILE", self.policy.display());
        setup.set("AUTH__ISSUERS", issuers)
    }

    /// A JWT with the role `tenant`.
    pub(super) fn token(&self, subject: &str, tenant: &str) -> String {
        self.signer.sign(&json!({
            "iss": ISSUER, "aud": "phalanx", "sub": subject, "roles": ["tenant"], "tenant": tenant,
        }))
    }
}

pub(super) struct Tenant {
    pub(super) name: &'static str,
    pub(super) secret: &'static str,
    /// Names that this tenant uses in its own requests.
    pub(super) own: Names,
    /// Names of this tenant's data that the other tenant tries.
    pub(super) known: Names,
    /// Similar to `known`, but these names do not exist.
    pub(super) absent: Names,
    pub(super) address: SocketAddr,
    pub(super) token: String,
    http: RefCell<Client>,
}

impl Tenant {
    fn sign_up(auth: &Auth, address: SocketAddr, name: &'static str, secret: &'static str) -> Self {
        let mut tenant = Self {
            name,
            secret,
            own: Names::default(),
            known: Names::default(),
            absent: Names::default(),
            address,
            token: auth.token(&format!("user-{secret}"), name),
            http: RefCell::new(Client::new(address)),
        };
        tenant.own = tenant.plant(secret);
        tenant.known = tenant.plant("known");
        tenant.absent = Names {
            owner: "initech".to_owned(),
            id: format!("{name}!never"),
            schedule: format!("{}0", tenant.known.schedule),
        };
        tenant
    }

    pub(super) fn send(&self, request: Request) -> Response {
        self.send_without_token(&request.bearer(&self.token))
    }

    pub(super) fn send_without_token(&self, request: &Request) -> Response {
        self.http.borrow_mut().send(request)
    }

    /// Stores an aggregate of every type under the id `<tenant>!<suffix>`, and a pending schedule.
    pub(super) fn plant(&self, suffix: &str) -> Names {
        let (name, secret) = (self.name, self.secret);
        let id = format!("{name}!{suffix}");
        let send = |kind: &str, command: &str, query: &str, key: &str, body: Value| {
            let target = command_target(kind, &id, command) + query;
            let answer = self.send(Request::post(&target, body.to_string()).key(key));
            assert!(answer.status < 300, "{target}: {}", answer.text());
            answer
        };
        // The id doubles as the idempotency key, which the other tenant also tries.
        let create = |kind: &str, command: &str, body: Value| send(kind, command, "", &id, body);
        let account = json!({"owner": name, "currency": secret});
        create("account", "OpenAccount", account);
        let deposit = json!({"amount_cents": 1000, "reference": secret});
        send("account", "Deposit", "", secret, deposit.clone());
        let mut payment = json!({"from": id, "to": id, "amount_cents": 5});
        create("transfer", "StartTransfer", payment.clone());
        payment["every_s"] = 100_000_000.into();
        create("standing_order", "StartStandingOrder", payment);
        let customer = json!({"name": secret, "email": format!("{suffix}@{secret}.example")});
        create("customer", "RegisterCustomer", customer);
        create("order", "CreateOrder", json!({"customer": secret}));
        let prescription = json!({
            "patient": secret, "prescriber": secret, "medication": secret, "dosage": secret,
            "quantity": 1, "refills_allowed": 1,
        });
        create("prescription", "DraftPrescription", prescription);
        let job = json!({
            "job_id": "job", "vehicle": secret, "description": secret,
            "start": "2030-01-01T08:00:00Z", "end": "2030-01-01T09:00:00Z",
        });
        create("workshop_day", "PlanMaintenanceJob", job);
        let (later, key) = ("?at=2100-01-01T00:00:00Z", format!("{secret}-later"));
        let scheduled = send("account", "Deposit", later, &key, deposit).json();
        Names {
            owner: name.to_owned(),
            schedule: scheduled["schedule_id"].as_str().unwrap().to_owned(),
            id,
        }
    }
}

/// Node 1 leads all shards. One tenant uses node 2 (with views), the other node 3 (without).
pub(super) struct TenantCluster {
    pub(super) tenants: [Tenant; 2],
    cluster: Cluster,
    _directory: tempfile::TempDir,
}

impl TenantCluster {
    pub(super) fn start(roles: &str) -> Self {
        let directory = temp_dir();
        let auth = Auth::new(directory.path(), roles);
        let mut cluster = Cluster::new(directory.path());
        cluster.set_up(|setup| auth.apply(setup).set("CLUSTER__SHARDS", 2));
        let without_views = cluster.setups[2].clone();
        cluster.setups[2] = without_views.set("NODE__ROLES", "command,gateway");
        cluster.start_all();
        for node in [3, 2] {
            let drain = Request::new("POST", &format!("/v1/nodes/{node}/drain"));
            let (drain, mut http) = (by("root", drain), cluster.client(node));
            wait::until("the node leads nothing", SOON, || {
                let answer = client::expect_success(&mut http, &drain).json();
                answer["kept"].as_array()?.is_empty().then_some(())
            });
        }
        let tenants = [
            Tenant::sign_up(&auth, cluster.address(3), "acme", "quartz7"),
            Tenant::sign_up(&auth, cluster.address(2), "globex", "walnut9"),
        ];
        // The walk compares ETags, whose form depends on the data format.
        let read = Request::get("/v1/aggregates/account/acme!known?at_sequence=1");
        cluster.wait_newest_format(&by("root", read));
        Self {
            tenants,
            cluster,
            _directory: directory,
        }
    }

    pub(super) fn document(&self) -> Value {
        self.get("/openapi.json").json()
    }

    fn get(&self, target: &str) -> Response {
        let mut http = self.cluster.client(1);
        client::expect_success(&mut http, &by("root", Request::get(target)))
    }

    /// Waits until only distant timers are pending, and the views of all nodes have every event.
    pub(super) fn settle(&self) {
        let soon = Timestamp::now() + SignedDuration::from_hours(1);
        let is_distant = |effect: &Value| {
            let due = effect["due"].as_str();
            due.is_some_and(|due| due.parse::<Timestamp>().unwrap() > soon)
        };
        wait::until("all effects have run", SOON, || {
            let page = self.get("/v1/effects?limit=1000").json();
            let is_done = page["effects"].as_array()?.iter().all(is_distant);
            is_done.then_some(())
        });
        let after = self.last_positions();
        let types = self.get("/v1/types").json();
        let types = types["types"].as_array().unwrap().iter();
        for view in types.flat_map(|it| it["views"].as_array().unwrap()) {
            let view = view.as_str().unwrap();
            let page = Request::get(&format!("/v1/views/{view}?limit=1&after={after}&wait=5s"));
            let page = by("root", page);
            for node in [1, 2] {
                client::expect_success(&mut self.cluster.client(node), &page);
            }
        }
    }

    /// Each shard's last event position, comma-separated.
    fn last_positions(&self) -> String {
        let mut last = BTreeMap::new();
        let mut next = Some("/v1/export".to_owned());
        while let Some(target) = next {
            let page = self.get(&target);
            for line in page.text().lines() {
                let event: Value = serde_json::from_str(line).unwrap();
                let position = event["position"].as_str().unwrap();
                let (shard, _) = position.split_once(':').unwrap();
                last.insert(shard.to_owned(), position.to_owned());
            }
            next = client::next_page(&page);
        }
        last.into_values().collect::<Vec<_>>().join(",")
    }
}
