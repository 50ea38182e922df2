//! Data over HTTP: everything below `/v1/`. `openapi.json` describes it.
//!
//! It uses the client library, so requests are retried safely, and consumers go on when a node fails.
//! The library reaches this node within the process (`listeners/local.rs`), and only others over QUIC.
//!
//! Invariants:
//!
//! - Values that clients send or have not read yet stay within a budget of the node's memory, and so do
//!   the changes that were received, and those that were sent. Only small ones are not counted.
//! - Handlers run as the user that `guard.rs` has identified, so the handle checks their requests.
//! - Every error is a [`Problem`], and says whether a write may have happened.

mod append;
mod batch;
mod catalog;
mod changes;
mod clock;
mod cluster;
mod conditions;
mod content;
mod contention;
mod dead_letters;
mod delivery;
mod erasing;
mod follower;
mod groups;
mod guard;
mod headers;
mod idempotency;
mod identity;
mod indexes;
mod jobs;
mod keys;
mod keyspaces;
mod limits;
mod lookahead;
mod members;
mod nodes;
mod open_jobs;
mod operations;
mod pace;
mod parameters;
mod placement;
mod problem;
mod queues;
mod receipts;
mod ring;
mod room;
mod schemas;
mod stored_receipts;
mod transaction;
mod update;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post, put};
use serde_json::Value;
use starling_client::transport::LargeFrameBudget;
use starling_client::{Bytes, Client, ClientError};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

use self::conditions::Conditions;
use self::contention::Queues;
use self::pace::Turns;
use self::parameters::Parameters;
use self::problem::Problem;
use self::receipts::Receipts;
use self::room::Room;
use super::connections::Connection;
use crate::access::{Need, Principal, Right};
use crate::config::HttpConfig;
use crate::handle::Handle;
use crate::listeners::Context;
use crate::listeners::local::{self, principal};

const OPENAPI: &str = include_str!("openapi.json");
/// How long to look for a node that answers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Streams of changes per client. QUIC allows 100 per connection, and moving one takes a second.
const STREAMS_MAX: usize = 48;

/// Pages that are read from the cluster at once.
const PAGES_MAX: usize = 32;

/// The state that requests share.
#[derive(Clone, Debug)]
pub(super) struct Data(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: HttpConfig,
    context: Context,
    room: Room,
    /// For changes that were received from the cluster, and not passed on yet.
    received: LargeFrameBudget,
    turns: Turns,
    queues: Queues,
    receipts: Receipts,
    processes: nodes::Processes,
    pages: Semaphore,
    /// Apart from other pages, since they may wait long for their index.
    queries: Semaphore,
    /// The first one also serves requests, the others connect when there are many streams.
    clients: Vec<LazyClient>,
}

#[derive(Debug)]
struct LazyClient {
    client: OnceCell<Client>,
    streams: Arc<Semaphore>,
}

impl Data {
    pub(super) fn new(mut config: HttpConfig, context: Context) -> Self {
        let advertised = context.handle.http_url().and_then(|it| it.parse::<Uri>().ok());
        config.hosts.0.extend(advertised.as_ref().and_then(Uri::host).map(str::to_owned));
        let client = || LazyClient {
            client: OnceCell::new(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        };
        let clients = config.connections_max.div_ceil(STREAMS_MAX);
        let clients = std::iter::repeat_with(client).take(clients).collect();
        let plan = context.handle.limits().memory;
        let received = LargeFrameBudget::of_size(plan.pool_bytes);
        let pages = Semaphore::new(PAGES_MAX);
        let (room, turns) = (Room::new(plan.http_bytes), Turns::new(&plan));
        let (queues, receipts, processes) = Default::default();
        Self(Arc::new(Shared {
            config,
            context,
            room,
            received,
            turns,
            queues,
            receipts,
            processes,
            pages,
            queries: Semaphore::new(PAGES_MAX),
            clients,
        }))
    }

    fn config(&self) -> &HttpConfig {
        &self.0.config
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.0.context.handle
    }

    /// Whether the user of this request has a right.
    fn check(&self, need: Need<'_>) -> Result<(), Problem> {
        self.handle().check(&principal(), need).map_err(|error| ClientError::Refused(error).into())
    }

    fn may_read(&self, keyspace: &str) -> bool {
        self.check(Need::In(Right::Read, keyspace)).is_ok()
    }

    /// The client for requests; `None` if no node answers.
    pub(super) async fn try_client(&self) -> Option<Client> {
        self.client().await.ok()
    }

    /// The client for requests.
    async fn client(&self) -> Result<Client, Problem> {
        self.connected(&self.0.clients[0]).await
    }

    /// A client for a stream of changes, which lasts as long as the permit.
    async fn client_for_stream(&self) -> Result<(Client, OwnedSemaphorePermit), Problem> {
        let free = |lazy: &'_ LazyClient| lazy.streams.clone().try_acquire_owned().ok();
        let found = self.0.clients.iter().find_map(|lazy| Some((lazy, free(lazy)?)));
        let full = || Problem::overloaded("the node has too many streams of changes");
        let (lazy, permit) = found.ok_or_else(full)?;
        Ok((self.connected(lazy).await?, permit))
    }

    async fn connected(&self, lazy: &LazyClient) -> Result<Client, Problem> {
        let connecting = lazy.client.get_or_try_init(|| self.connect());
        match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(client) => Ok(client?.clone()),
            Err(_) => Err(Problem::overloaded("no node has answered yet")),
        }
    }

    async fn connect(&self) -> Result<Client, Problem> {
        let Shared { context, received, .. } = &*self.0;
        let large_bytes = context.handle.limits().memory.pool_bytes;
        Ok(local::connect(context, Principal::Anonymous, large_bytes, received.clone()).await?)
    }

    /// An answer in JSON.
    fn json(&self, json: impl Into<Value>) -> Result<Response, Problem> {
        Ok(json_response(self.0.room.hold(json.into().to_string().into())?))
    }

    /// A page of `rows` in JSON, under `name`.
    async fn page(
        &self,
        name: &str,
        rows: Vec<String>,
        cursor: Option<String>,
    ) -> Result<Response, Problem> {
        let (rows, cursor) = (rows.join(","), Value::from(cursor));
        let page = format!(r#"{{"{name}":[{rows}],"cursor":{cursor}}}"#);
        Ok(json_response(self.0.room.hold_value(page.into()).await?))
    }
}

fn json_response(body: Bytes) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], axum::body::Body::from(body)).into_response()
}

/// The routes of the changes that have no request ids, unlike writes of data.
fn administration() -> Router<Data> {
    let keyspace = get(keyspaces::show).put(keyspaces::set).delete(keyspaces::drop);
    let index = get(indexes::show).put(indexes::create).delete(indexes::drop);
    let queue = get(queues::show).put(queues::set).delete(queues::drop);
    let protection = put(catalog::protect).delete(catalog::protect);
    Router::new()
        .route("/v1/keyspaces/{keyspace}", keyspace)
        .route("/v1/keyspaces/{keyspace}/indexes/{index}", index)
        .route("/v1/keyspaces/{keyspace}/schema", get(schemas::show).put(schemas::set))
        .route("/v1/keyspaces/{keyspace}/erase", post(erasing::erase))
        .route("/v1/keyspaces/{keyspace}/protection", protection)
        .route("/v1/keyspaces/{keyspace}/undrop", post(catalog::undrop))
        .route("/v1/keyspaces/{keyspace}/purge", post(catalog::purge))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}", queue)
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/rewind", post(queues::rewind))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/dead/retry", post(dead_letters::retry))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/dead/drop", post(dead_letters::drop))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/jobs/run", post(open_jobs::run))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/jobs/give-up", post(open_jobs::give_up))
        .route("/v1/groups/{group}", get(groups::show).delete(groups::delete))
        .route("/v1/groups/{group}/reset", post(groups::reset))
        .route("/v1/ring/changes", post(ring::change))
        .route("/v1/ring/throttle", put(ring::throttle))
}

pub(super) fn routes(data: Data) -> Router {
    let openapi = async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI);
    let key = get(keys::get).put(keys::put).patch(update::run).delete(keys::delete);
    let keys = get(keys::list_or_get).put(keys::put).patch(update::run).delete(keys::delete);
    administration()
        .route_layer(from_fn_with_state(data.clone(), receipts::once))
        .route("/v1/openapi.json", get(openapi))
        .route("/v1/hello", get(hello))
        .route("/v1/keyspaces", get(keyspaces::list))
        .route("/v1/keyspaces/{keyspace}/keys", keys)
        .route("/v1/keyspaces/{keyspace}/keys/{key}", key)
        .route("/v1/keyspaces/{keyspace}/keys/{key}/history", get(keys::history))
        .route("/v1/keyspaces/{keyspace}/history", get(keys::history))
        .route("/v1/keyspaces/{keyspace}/append", post(append::run))
        .route("/v1/keyspaces/{keyspace}/batch", post(batch::run))
        .route("/v1/keyspaces/{keyspace}/changes", get(changes::follow))
        .route("/v1/keyspaces/{keyspace}/partitions", get(placement::of_keyspace))
        .route("/v1/keyspaces/{keyspace}/usage", get(keyspaces::usage))
        .route("/v1/keyspaces/{keyspace}/schema/check", post(schemas::check))
        .route("/v1/keyspaces/{keyspace}/schema/inferred", get(schemas::infer))
        .route("/v1/keyspaces/{keyspace}/indexes", get(indexes::list))
        .route("/v1/keyspaces/{keyspace}/indexes/{index}/keys", get(indexes::query))
        .route("/v1/keyspaces/{keyspace}/queues", get(queues::list))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/receive", post(jobs::receive))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/settle", post(jobs::settle))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/dead", get(dead_letters::list))
        .route("/v1/keyspaces/{keyspace}/queues/{queue}/jobs", get(open_jobs::list))
        .route("/v1/transaction", post(transaction::run))
        .route("/v1/queues", get(queues::list_all))
        .route("/v1/erasures", get(erasing::status))
        .route("/v1/erasures/hurry", post(erasing::hurry))
        .route("/v1/groups", get(groups::list))
        .route("/v1/groups/{group}/join", post(members::join))
        .route("/v1/groups/{group}/heartbeat", post(members::heartbeat))
        .route("/v1/groups/{group}/commit", post(members::commit))
        .route("/v1/groups/{group}/leave", post(members::leave))
        .route("/v1/groups/{group}/wait", get(members::wait))
        .route("/v1/catalog", get(catalog::list))
        .route("/v1/nodes", get(nodes::list))
        .route("/v1/status", get(cluster::status))
        .route("/v1/clock", get(clock::show).put(clock::set))
        .route("/v1/load", get(cluster::load))
        .route("/v1/hot", get(cluster::hot))
        .route("/v1/ring", get(ring::show))
        .route("/v1/ring/placement", get(placement::of_ring))
        .method_not_allowed_fallback(wrong_method)
        .fallback(no_route)
        .layer(from_fn_with_state(data.clone(), around_routes))
        .with_state(data)
}

/// The steps that every request passes on the way to its route. They are one layer, because each
/// layer of a router clones and boxes those inside it for every request.
async fn around_routes(
    State(data): State<Data>,
    Extension(connection): Extension<Connection>,
    request: Request,
    next: Next,
) -> Response {
    let admitted = |request: Request| async {
        if let Err(problem) = content::check_whole(&request) {
            return problem.into_response();
        }
        let conditions = request.method().is_safe().then(|| Conditions::of(request.headers()));
        let mut response = limits::enforce(&data, request, next).await.into_response();
        if let Some(conditions) = conditions {
            response = conditions.apply_to_read(response);
        }
        delivery::of_answer(&data, &connection, response)
    };
    guard::guard(&data, &connection, request, admitted).await
}

/// The answer's headers name the cluster and tell its time, as those of every answer do.
async fn hello(query: Parameters) -> Result<StatusCode, Problem> {
    query.end().map(|()| StatusCode::NO_CONTENT)
}

async fn wrong_method(method: Method) -> Problem {
    let detail = format!("{method} is not possible here: see /v1/openapi.json");
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", detail)
}

async fn no_route(uri: Uri) -> Problem {
    let is_key = uri.path().starts_with("/v1/keyspaces/") && uri.path().contains("/keys/");
    let detail = if is_key {
        "there is nothing at this path: a slash in a key is written %2F, or use /keys?key=KEY"
    } else {
        "there are /console/, /metrics, /health/live, /health/ready, and what /v1/openapi.json describes"
    };
    Problem::new(StatusCode::NOT_FOUND, "PathUnknown", detail)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_wire::KeyspaceSettings;

    use super::*;

    /// `scripts/clients.d/http/check` compares what they do.
    #[test]
    fn every_route_is_described() {
        let described: Value = serde_json::from_str(OPENAPI).unwrap();
        let described: BTreeSet<&str> =
            described["paths"].as_object().unwrap().keys().map(String::as_str).collect();
        let source = include_str!("mod.rs").split(".route(\"/").skip(1);
        let routes = source.map(|rest| &rest[..rest.find('"').unwrap()]);
        let routes: Vec<String> = routes.map(|path| format!("/{path}")).collect();
        assert_eq!(routes.iter().map(String::as_str).collect::<BTreeSet<_>>(), described);
    }

    #[test]
    fn every_setting_is_described() {
        let described: Value = serde_json::from_str(OPENAPI).unwrap();
        let described = &described["components"]["schemas"]["Settings"];
        let shown = crate::json::settings(&KeyspaceSettings::default());
        for name in shown.keys() {
            assert!(described["properties"][name].is_object(), "{name}");
            assert!(described["required"].as_array().unwrap().contains(&name.as_str().into()));
        }
    }
}
