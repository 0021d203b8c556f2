//! Handlers that panic, hang, block or are still running when the node stops.

use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, mpsc};
use std::thread;

use futures_util::{StreamExt as _, stream};
use harness::http::{Connection, Request};
use harness::wait;
use phalanx::axum::body::Body;
use phalanx::axum::routing::MethodRouter;
use tokio::sync::Notify;

use super::*;

/// A handler that says when it has begun, and never ends.
fn hanging(begun: mpsc::Sender<()>) -> MethodRouter {
    get(move || async move {
        begun.send(()).unwrap();
        pending::<()>().await;
    })
}

fn endless() -> MethodRouter {
    get(|| async {
        let first = stream::iter([Ok::<_, Infallible>("first")]);
        Body::from_stream(first.chain(stream::pending()))
    })
}

/// Sends a request, and leaves its response unread.
fn begin(node: &TestNode, path: &str) -> Connection {
    let mut connection = Connection::open(address(node)).unwrap();
    connection.set_read_timeout(SOON).unwrap();
    let request = Request::get(path).header("Connection", "close");
    connection.write(&request.to_bytes(address(node))).unwrap();
    connection
}

#[test]
fn a_panic_a_hang_and_a_blocked_thread_cost_one_request_and_are_counted() {
    let routes = |client: Client| {
        let panics = || async { "not a number".parse::<u8>().unwrap().to_string() };
        let blocks = || async { wait::let_pass(Duration::from_millis(600)) };
        bank(client)
            .route("/panics", get(panics))
            .route("/hangs", get(pending::<()>))
            .route("/blocks", get(blocks))
    };
    let builder = program().routes("/faulty", routes);
    let node = TestNode::start_with(builder, |settings| settings.http.route_timeout_ms = 200);

    let panicked = node.get("/faulty/panics").send();
    assert_eq!(
        assert_problem(&panicked, 500, "internal")["outcome"],
        "unknown"
    );
    assert!(
        !panicked.body.contains("ParseIntError"),
        "{}",
        panicked.body
    );
    assert_problem(&node.get("/faulty/hangs").send(), 504, "outcome-unknown");
    assert_eq!(node.get("/faulty/blocks").send().status, 200);

    assert_eq!(failures(&node, "/faulty", "panic"), Some(1));
    assert_eq!(failures(&node, "/faulty", "timeout"), Some(1));
    assert!(failures(&node, "/faulty", "blocked") >= Some(1));
    for path in ["/faulty/me", "/livez", "/readyz"] {
        assert_eq!(node.get(path).send().status, 200, "{path}");
    }
}

#[test]
fn hanging_handlers_leave_room_for_others_and_do_not_hold_up_the_stop() {
    let (begun, has_begun) = mpsc::channel();
    let builder = program()
        .routes("/flooded", |_| {
            Router::new().route("/hangs", hanging(begun))
        })
        .routes("/bank", bank);
    let node = TestNode::start_with(builder, |settings| {
        settings.http.route_timeout_ms = 3_600_000;
        settings.http.max_connections = 16;
        settings.node.shutdown_grace_ms = 2000;
    });
    let waiting = [(); 4].map(|()| {
        let connection = begin(&node, "/flooded/hangs");
        has_begun.recv_timeout(SOON).unwrap();
        connection
    });

    assert_problem(&node.get("/flooded/hangs").send(), 503, "overloaded");
    assert_eq!(
        node.request("POST", "/bank/accounts/a-1").send().status,
        200
    );

    drop(node);
    for mut connection in waiting {
        assert_eq!(
            connection.read_response(false).unwrap().code(),
            "outcome-unknown"
        );
    }
}

#[test]
fn a_handler_that_has_begun_sends_its_command_while_the_node_stops() {
    let (begun, has_begun) = mpsc::channel();
    let go_on = Arc::new(Notify::new());
    let released = Arc::clone(&go_on);
    let routes = |client: Client| -> Router {
        let slow = move || async move {
            begun.send(()).unwrap();
            released.notified().await;
            let sent = client.send::<Account>("a-1", open_account()).await;
            sent.map(|sent| sent.sequence_number().to_string())
        };
        Router::new().route("/slow", get(slow))
    };
    let node = TestNode::start_with(program().routes("/late", routes), |settings| {
        settings.node.shutdown_grace_ms = 60_000;
    });
    let (address, mut connection) = (address(&node), begin(&node, "/late/slow"));
    has_begun.recv_timeout(SOON).unwrap();

    let stopping = thread::spawn(move || drop(node));
    wait::until("the listener's end", SOON, || {
        Connection::open(address).err()
    });
    go_on.notify_one();

    assert_eq!(connection.read_response(false).unwrap().text(), "1");
    stopping.join().unwrap();
}

#[test]
fn streams_are_limited_and_never_look_complete_when_they_are_not() {
    let routes = |_: Client| -> Router {
        let numbers = |Path(list): Path<String>| async move {
            let items: Vec<String> = list.split(',').map(str::to_owned).collect();
            let parse = |item: String| Ok::<_, Infallible>(item.parse::<u8>().unwrap().to_string());
            Body::from_stream(stream::iter(items).map(parse))
        };
        Router::new()
            .route("/numbers/{list}", get(numbers))
            .route("/endless", endless())
    };
    let node = TestNode::start_with(program().routes("/streams", routes), |settings| {
        settings.http.max_event_streams = 1;
    });
    let is_cut_off = |mut connection: Connection| {
        let received = connection.read_to_end().unwrap();
        !received.ends_with(b"\r\n0\r\n\r\n")
    };

    assert_eq!(node.get("/streams/numbers/1,2").send().body, "12");
    assert!(!is_cut_off(begin(&node, "/streams/numbers/1,2")));
    assert!(is_cut_off(begin(&node, "/streams/numbers/1,x")));
    assert_eq!(failures(&node, "/streams", "panic"), Some(1));

    let open = begin(&node, "/streams/endless");
    let labels = [("route", "/streams/endless"), ("status", "200")];
    wait::until("the stream's head", SOON, || {
        metric(&node, "phalanx_http_requests_total", labels)
    });
    assert_problem(&node.get("/streams/numbers/1").send(), 503, "overloaded");
    drop(node);
    assert!(is_cut_off(open));
}
