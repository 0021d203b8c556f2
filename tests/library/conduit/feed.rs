//! How a feed page's latency grows with the number of articles.

use std::time::{Duration, Instant};

use harness::cases::Fixture;
use harness::http::Request;
use harness::{measured, number_from_env};
use serde_json::{Value, json};

use super::{ApiClient, article, as_conduit, text};

const AUTHORS: u64 = 20;

/// Returns a node filled with articles, and a feed request by a user who follows half of the authors.
fn filled(articles: u64) -> (Fixture, Request) {
    let fixture = Fixture::with(as_conduit);
    let node = &fixture.node;
    let guest = ApiClient::new(&[node.address]);
    let reader = guest.register("reader");
    std::thread::scope(|scope| {
        for number in 0..AUTHORS {
            let author = guest.register(&format!("author{number}"));
            if number % 2 == 0 {
                let follow = format!("/profiles/author{number}/follow");
                reader.call("POST", &follow, &Value::Null, 200);
            }
            let mut http = node.client();
            scope.spawn(move || {
                let body = article("A title", &["rust"]).to_string();
                let publish = signed(Request::post("/api/articles", body), &author);
                for key in 0..articles / AUTHORS {
                    let reply = http.send(&publish.clone().key(&key.to_string()));
                    assert_eq!(reply.status, 201, "{}", reply.text());
                }
            });
        }
    });
    let page = reader.get("/articles/feed");
    assert_eq!(page["articlesCount"], json!(articles / 2));
    assert_eq!(text(&page["articles"][19]["title"]), "A title");
    (fixture, signed(Request::get("/api/articles/feed"), &reader))
}

fn signed(request: Request, user: &ApiClient) -> Request {
    let token = user.token.as_deref().expect("the user is registered");
    request.header("Authorization", &format!("Token {token}"))
}

#[test]
#[ignore = "a measurement, for an optimised build on a quiet machine: PHALANX_ARTICLES=100000"]
fn measure_a_page_of_the_feed_at_ten_times_the_articles() {
    let most = number_from_env("PHALANX_ARTICLES", 100_000);
    let sites = [most / 10, most].map(filled);
    let mut clients = sites.each_ref().map(|(fixture, _)| fixture.node.client());
    let mut times: [Vec<Duration>; 2] = Default::default();
    // Alternate between the nodes, so that machine load affects both equally.
    for _ in 0..500 {
        for (at, (_, feed)) in sites.iter().enumerate() {
            let start = Instant::now();
            let page = clients[at].send_once(feed);
            times[at].push(start.elapsed());
            assert_eq!(page.status, 200, "{}", page.text());
        }
    }
    let [small, large] = times.map(|mut times| {
        times.sort();
        times[times.len() / 2]
    });
    let ratio = large.div_duration_f64(small);
    measured(
        &format!("a feed's page at {most} articles, against a tenth of them"),
        format!("{ratio:.2} (medians {large:.2?} and {small:.2?})"),
    );
}
