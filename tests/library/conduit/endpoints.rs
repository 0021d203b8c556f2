//! All endpoints on three nodes. Each request goes to another node than the one before, and none waits for a view.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use harness::cluster::Cluster;
use harness::http::Request;
use harness::temp_dir;
use ring::hmac;
use serde_json::{Value, json};

use super::{ApiClient, PASSWORD, SECRET, article, as_conduit, registration, text};

const NONE: &Value = &Value::Null;

#[test]
fn three_nodes_serve_the_specification() {
    let directory = temp_dir();
    let cluster = Cluster::started_with(directory.path(), as_conduit);
    let guest = ApiClient::new(&cluster.addresses());
    let (ada, bob) = (guest.register("ada"), guest.register("bob"));

    accounts(&guest);
    unique_values(&guest, &bob);
    bad_input(&guest, &ada);
    articles(&guest, &ada, &bob);
    lists(&guest, &ada, &bob);
    comments(&guest, &ada, &bob);

    let users = cluster.anywhere().send(&Request::get("/v1/views/users"));
    let id = text(&users.json()["rows"][0]["id"]).to_owned();
    tokens(&guest, &id);
    let history = Request::get(&format!("/v1/aggregates/user/{id}/events"));
    let history = cluster.anywhere().send(&history).text();
    assert!(history.contains("$argon2id$"), "{history}");
    assert!(!history.contains(PASSWORD) && !users.text().contains("argon2"));
}

fn errors(field: &str, message: &str) -> Value {
    json!({"errors": {field: [message]}})
}

fn log_in(guest: &ApiClient, email: &str, password: &str, status: u16) -> Value {
    let body = json!({"user": {"email": email, "password": password}});
    guest.call("POST", "/users/login", &body, status)
}

fn accounts(guest: &ApiClient) {
    guest.register("cy");
    let session = log_in(guest, " CY@Example.com ", PASSWORD, 200);
    let cy = guest.with_token(text(&session["user"]["token"]));
    let me = cy.get("/user");
    assert_eq!(me["user"]["email"], "cy@example.com");
    assert_eq!(me["user"].get("bio"), Some(NONE));
    let refused = errors("credentials", "invalid");
    assert_eq!(log_in(guest, "cy@example.com", "wrong horse", 401), refused);
    assert_eq!(log_in(guest, "nobody@example.com", PASSWORD, 401), refused);

    let changes = json!({"user": {"bio": "Hi", "image": "cy.png", "password": "another horse"}});
    cy.call("PUT", "/user", &changes, 200);
    cy.call("PUT", "/user", &json!({"user": {"image": null}}), 200);
    let profile = json!({"username": "cy", "bio": "Hi", "image": null, "following": false});
    assert_eq!(guest.get("/profiles/cy"), json!({"profile": profile}));
    log_in(guest, "cy@example.com", PASSWORD, 401);
    log_in(guest, "cy@example.com", "another horse", 200);
    guest.call("GET", "/profiles/nobody", NONE, 404);
}

fn unique_values(guest: &ApiClient, bob: &ApiClient) {
    let register = |name: &str, email: &str, status| {
        let body = json!({"user": {"username": name, "email": email, "password": PASSWORD}});
        guest.call("POST", "/users", &body, status)
    };
    let taken = |field: &str| errors(field, "has already been taken");
    assert_eq!(register("ADA", "x@example.com", 409), taken("username"));
    assert_eq!(register("dee", "Ada@example.com", 409), taken("email"));
    // The refused registration has freed its username.
    let dee = register("dee", "dee@example.com", 201);
    let dee = guest.with_token(text(&dee["user"]["token"]));

    // A refused change keeps the old values, and a successful one frees them.
    let change = json!({"user": {"email": "ada@example.com"}});
    assert_eq!(bob.call("PUT", "/user", &change, 409), taken("email"));
    assert_eq!(register("bob", "x@example.com", 409), taken("username"));
    assert_eq!(bob.get("/user")["user"]["email"], "bob@example.com");
    dee.call("PUT", "/user", &registration("eve"), 200);
    guest.register("dee");
    assert_eq!(register("eve", "x@example.com", 409), taken("username"));
}

fn bad_input(guest: &ApiClient, ada: &ApiClient) {
    for (field, value, message) in [
        ("username", json!("  "), "can't be blank"),
        ("username", json!(7), "must be a string"),
        ("email", json!(null), "can't be blank"),
        ("email", json!("zed@"), "is invalid"),
        ("password", json!("short"), "must have 8 to 1000 characters"),
    ] {
        let mut body = registration("zed");
        body["user"][field] = value;
        let reply = guest.call("POST", "/users", &body, 422);
        assert_eq!(reply, errors(field, message));
    }
    let empty = json!({"article": {}});
    let reply = ada.call("POST", "/articles", &empty, 422);
    assert_eq!(reply, errors("title", "can't be blank"));
    let long = "x".repeat(201);
    ada.call("POST", "/articles", &article(&long, &[]), 422);
    ada.call("POST", "/articles", &article("Tags", &[&long]), 422);
    ada.call("POST", "/articles", &json!([]), 422);
    for slug in ["none", "a-", "caf%C3%A9", "gone-0123456789ab"] {
        for method in ["GET", "DELETE"] {
            let reply = ada.call(method, &format!("/articles/{slug}"), NONE, 404);
            assert_eq!(reply, errors("article", "not found"));
        }
    }
    assert_eq!(guest.titles("/articles"), (vec![], 0));
}

fn articles(guest: &ApiClient, ada: &ApiClient, bob: &ApiClient) {
    let slug = ada.publish("It's a title!", &["b", " a ", "b", ""]);
    assert!(slug.starts_with("it-s-a-title-"), "{slug}");
    let path = format!("/articles/{slug}");
    let first = guest.get(&path)["article"].take();
    let time = text(&first["createdAt"]);
    assert_eq!(time.len(), "2030-01-01T00:00:00.000Z".len(), "{time}");
    let expected = json!({
        "slug": slug, "title": "It's a title!", "description": "About", "body": "Text",
        "tagList": ["a", "b"], "createdAt": time, "updatedAt": time,
        "favorited": false, "favoritesCount": 0,
        "author": {"username": "ada", "bio": null, "image": null, "following": false},
    });
    assert_eq!(first, expected);

    let edit = json!({"article": {"title": "Renamed"}});
    guest.call("PUT", &path, &edit, 401);
    bob.call("PUT", &path, &edit, 403);
    bob.call("DELETE", &path, NONE, 403);
    let edited = ada.call("PUT", &path, &edit, 200)["article"].take();
    assert!(text(&edited["slug"]).starts_with("renamed-"), "{edited}");
    assert!(text(&edited["updatedAt"]) > time, "{edited}");
    for kept in ["body", "tagList", "createdAt"] {
        assert_eq!(edited[kept], first[kept]);
    }

    let favorite = format!("{path}/favorite");
    for (user, method, count) in [
        (bob, "POST", 1),
        (bob, "POST", 1),
        (ada, "POST", 2),
        (ada, "DELETE", 1),
    ] {
        let reply = user.call(method, &favorite, NONE, 200);
        assert_eq!(reply["article"]["favoritesCount"], count);
        assert_eq!(reply["article"]["favorited"], method == "POST");
    }
    assert_eq!(guest.get(&path)["article"]["favorited"], false);

    ada.call("DELETE", &path, NONE, 204);
    guest.call("GET", &path, NONE, 404);
    bob.call("POST", &favorite, NONE, 404);
    assert_eq!(guest.titles("/articles?favorited=bob"), (vec![], 0));
    assert_eq!(guest.get("/tags"), json!({"tags": []}));
}

fn lists(guest: &ApiClient, ada: &ApiClient, bob: &ApiClient) {
    let first = ada.publish("1", &["rust", "it's"]);
    bob.publish("2", &["rust"]);
    for title in ["3", "4", "5"] {
        ada.publish(title, &[]);
    }
    bob.call("POST", &format!("/articles/{first}/favorite"), NONE, 200);
    assert_eq!(bob.titles("/articles/feed"), (vec![], 0));
    let followed = bob.call("POST", "/profiles/ada/follow", NONE, 200);
    assert_eq!(followed["profile"]["following"], true);

    for (query, titles, total) in [
        ("", "54321", 5),
        ("?limit=2&offset=1", "43", 5),
        ("?offset=9", "", 5),
        ("?author=ada", "5431", 4),
        ("?author=nobody", "", 0),
        ("?tag=rust", "21", 2),
        ("?tag=it%27s", "1", 1),
        ("?tag=rust&author=bob", "2", 1),
        ("?tag=rust&author=ada&favorited=bob", "1", 1),
        ("/feed", "5431", 4),
        ("/feed?limit=1", "5", 4),
        ("/feed?limit=2&offset=1", "43", 4),
    ] {
        let (found, count) = bob.titles(&format!("/articles{query}"));
        assert_eq!((found.concat(), count), (titles.into(), total), "{query}");
    }
    let newest = bob.get("/articles")["articles"][0].take();
    assert_eq!(newest.get("body"), None);
    assert_eq!(newest["author"]["following"], true);
    assert_eq!(guest.get("/tags"), json!({"tags": ["rust", "it's"]}));

    guest.call("GET", "/articles/feed", NONE, 401);
    let unfollowed = bob.call("DELETE", "/profiles/ada/follow", NONE, 200);
    assert_eq!(unfollowed["profile"]["following"], false);
    assert_eq!(bob.titles("/articles/feed"), (vec![], 0));
}

fn comments(guest: &ApiClient, ada: &ApiClient, bob: &ApiClient) {
    let article = format!("/articles/{}", ada.publish("Discuss", &[]));
    let path = format!("{article}/comments");
    let body = json!({"comment": {"body": "Well said"}});
    guest.call("POST", &path, &body, 401);
    let [bobs, adas] =
        [bob, ada].map(|user| user.call("POST", &path, &body, 201)["comment"].take());
    assert_eq!(bobs["author"]["username"], "bob");
    assert_eq!(bobs["body"], "Well said");
    assert_eq!(guest.get(&path), json!({"comments": [bobs, adas]}));

    let one = format!("{path}/{}", bobs["id"]);
    ada.call("DELETE", &one, NONE, 403);
    bob.call("DELETE", &one, NONE, 204);
    let again = bob.call("DELETE", &one, NONE, 404);
    assert_eq!(again, errors("comment", "not found"));
    assert_eq!(guest.get(&path), json!({"comments": [adas]}));

    ada.call("DELETE", &article, NONE, 204);
    guest.call("GET", &path, NONE, 404);
    bob.call("POST", &path, &body, 404);
}

fn tokens(guest: &ApiClient, user: &str) {
    let bearer = |secret: &str, seconds_left: i64| {
        let exp = jiff::Timestamp::now().as_second() + seconds_left;
        let parts = [json!({"alg": "HS256"}), json!({"sub": user, "exp": exp})];
        let parts = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = parts.join(".");
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, message.as_bytes()));
        guest.with_token(&format!("{message}.{signature}"))
    };
    bearer(SECRET, 600).get("/user");
    for stale in [bearer(SECRET, -600), bearer("another secret", 600)] {
        let reply = stale.call("GET", "/user", NONE, 401);
        assert_eq!(reply, errors("token", "is invalid"));
        // Logging in works even if the invalid token is still sent.
        log_in(&stale, "ada@example.com", PASSWORD, 200);
    }
    let reply = guest.call("GET", "/user", NONE, 401);
    assert_eq!(reply, errors("token", "is missing"));
}
