// The HTTP interface, tested against a node in this process.

use phalanx::prelude::*;

use guest_list::app;

#[test]
fn a_list_takes_guests_until_it_is_full() {
    let node = TestNode::start(app());
    let send = |command, body| node.command("guest_list", "friday", command, body).send();

    assert_eq!(send("OpenList", r#"{"places": 5000}"#).status, 400);
    assert_eq!(send("OpenList", r#"{"places": 1}"#).status, 201);
    let invited = send("InviteGuest", r#"{"name": "ada"}"#);
    assert_eq!(invited.status, 200);

    let rejected = send("InviteGuest", r#"{"name": "grace"}"#);
    assert_eq!(rejected.status, 422);
    assert_eq!(rejected.json()["rejection"], "house-full");

    let list = node
        .get("/v1/aggregates/guest_list/friday")
        .header("Phalanx-Justification", "door")
        .send();
    assert_eq!(list.json()["state"]["guests"][0], "ada");

    // `after` and `wait` make the view wait until it has applied that command.
    let position = invited.header("Phalanx-Position").expect("a position");
    let path = format!("/v1/views/guests?after={position}&wait=5s");
    let view = node.get(&path).send();
    assert_eq!(view.json()["rows"][0]["name"], "ada");
}
