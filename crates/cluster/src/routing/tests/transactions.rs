//! Transactions are forwarded with the guarantees of commands.

use phalanx_actors::runtime::transaction::{TransactionAnswer, TransactionEnvelope};
use phalanx_actors::runtime::types::InvalidTransaction;
use serde_json::{Value, json};

use super::*;

const FIRST: &str = "acme!a";
const SECOND: &str = "acme!b";

fn item(id: &str, command: &str, body: Value) -> Value {
    json!({"aggregate_type": "tally", "aggregate_id": id, "command": command, "body": body})
}

fn list(items: &[Value]) -> TransactionEnvelope {
    let body = json!({"commands": items}).to_string();
    TransactionEnvelope::new(support::command("", &body))
}

/// Adds 5 to the first tally, and sends the second one this command with the same amount.
fn add_and(command: &str) -> TransactionEnvelope {
    let five = || json!({"amount": 5});
    list(&[item(FIRST, "Add", five()), item(SECOND, command, five())])
}

fn with_key(mut transaction: TransactionEnvelope) -> TransactionEnvelope {
    transaction.request.idempotency_key = Some("k".to_owned());
    transaction
}

impl Cell {
    async fn transact(&self, node: NodeId, transaction: &TransactionEnvelope) -> TransactionAnswer {
        let result = self.router(node).transact(transaction, WITHIN).await;
        result.unwrap_or_else(TransactionAnswer::Failed)
    }

    /// How many records each of the two tallies has.
    fn records(&self) -> [usize; 2] {
        let log = self.journal.log();
        [FIRST, SECOND].map(|id| log.iter().filter(|it| it.stream.id() == id).count())
    }
}

/// Whether it is a replay, and the sequence numbers of its results.
fn summary(answer: TransactionAnswer) -> (bool, Vec<u64>) {
    match answer {
        TransactionAnswer::Accepted {
            position,
            replayed,
            results,
        } => {
            for result in &results {
                assert_eq!((result.position, result.replayed), (position, replayed));
            }
            let numbers = results.iter().map(|result| result.sequence_number);
            (replayed, numbers.collect())
        }
        other => panic!("{other:?}"),
    }
}

fn whole_failure(answer: TransactionAnswer) -> Failure {
    match answer {
        TransactionAnswer::Failed(failure) => failure,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_gives_the_leaders_answer_also_by_way_of_another() {
    let cell = Cell::new().await;
    cell.net(3).cut.lock().push(1);
    for node in 1..=3 {
        let refused = cell.transact(node, &add_and("Nothing")).await;
        assert!(
            matches!(
                refused,
                TransactionAnswer::Invalid(InvalidTransaction::Failed { index: Some(1), .. })
            ),
            "the command has no amount: {refused:?}"
        );
        let rejected = cell.transact(node, &add_and("Take")).await;
        let TransactionAnswer::Aborted { item, answer } = rejected else {
            panic!("{rejected:?}");
        };
        assert_eq!(item, Some((1, support::stream(SECOND))));
        assert!(matches!(answer, Answer::Rejected { .. }), "{answer:?}");
    }
    assert_eq!(cell.records(), [0, 0]);
    for node in 1..=3 {
        let answer = cell.transact(node, &add_and("Add")).await;
        assert_eq!(summary(answer), (false, vec![node, node]));
    }
    assert!(cell.net(3).calls.lock().iter().all(|to| *to == 2));
}

#[tokio::test(start_paused = true)]
async fn a_lost_answer_is_asked_for_again_and_stored_once() {
    for transaction in [add_and("Add"), with_key(add_and("Add"))] {
        let cell = Cell::new().await;
        cell.expect(2, &[Fate::AnswerLost, Fate::Lost, Fate::AnswerLost]);
        // The client has seen no reply before this one.
        let answer = cell.transact(2, &transaction).await;
        assert_eq!(summary(answer), (false, vec![1, 1]));
        assert_eq!(cell.records(), [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_clients_own_retry_is_marked_at_every_node_and_under_a_new_leader() {
    let cell = Cell::new().await;
    let transaction = with_key(add_and("Add"));
    assert!(!summary(cell.transact(3, &transaction).await).0);
    for (leader, term) in [(1, 2), (2, 3)] {
        for node in 1..=3 {
            let again = cell.transact(node, &transaction).await;
            assert_eq!(summary(again), (true, vec![1, 1]));
        }
        cell.elect(leader, term).await;
    }
    assert!(summary(cell.transact(3, &transaction).await).0);
    let other = cell.transact(3, &with_key(add_and("Take"))).await;
    assert!(matches!(other, TransactionAnswer::KeyReused), "{other:?}");
    assert_eq!(cell.records(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn what_may_be_stored_is_never_called_not_applied() {
    let cell = Cell::new().await;
    // A leader finds an unknown command before it looks the key up.
    cell.expect(2, &[Fate::Lost]);
    let told = whole_failure(cell.transact(2, &add_and("Unheard")).await);
    assert_eq!(told.kind, FailureKind::OutcomeUnknown);

    cell.expect(2, &[Fate::AnswerLost]);
    cell.expect(2, &[Fate::Lost; 200]);
    let told = whole_failure(cell.transact(2, &add_and("Add")).await);
    assert_eq!(told.kind, FailureKind::OutcomeUnknown);
    assert_eq!(cell.records(), [1, 1]);

    let mut dry = add_and("Add");
    dry.request.dry_run = true;
    cell.expect(3, &[Fate::Lost; 200]);
    let told = whole_failure(cell.transact(3, &dry).await);
    assert_eq!(told.kind, FailureKind::NoLeader);
}

#[tokio::test(start_paused = true)]
async fn a_rejection_is_not_final_while_a_relayed_attempt_may_follow() {
    let cell = Cell::new().await;
    cell.net(2).cut.lock().push(1);
    cell.expect(2, &[Fate::Lost]);
    let router = cell.router(2);
    let sent = tokio::spawn(async move { router.transact(&add_and("Take"), WITHIN).await });
    support::eventually(|| !cell.net(2).calls.lock().is_empty()).await;
    cell.net(2).cut.lock().clear();
    let told = sent.await.unwrap().unwrap_err();
    assert_eq!(told.kind, FailureKind::OutcomeUnknown);

    // An attempt lost on the direct connection cannot arrive later.
    cell.expect(2, &[Fate::Lost]);
    let told = cell.transact(2, &add_and("Take")).await;
    assert!(
        matches!(told, TransactionAnswer::Aborted { .. }),
        "{told:?}"
    );
}

fn heading(term: u64, hops: u8) -> RequestHeader {
    RequestHeader {
        stream: support::stream(FIRST),
        term,
        hops,
        time_left: WITHIN,
    }
}

async fn deliver(
    router: Router,
    heading: &RequestHeader,
    what: OperationRef<'_>,
) -> OperationResult {
    let message = protocol::encode_operation(heading, what).unwrap();
    let answer = router.receive(3, message).await.unwrap();
    protocol::decode_result(&heading.stream, &answer).unwrap().1
}

#[tokio::test(start_paused = true)]
async fn a_transaction_takes_effect_in_its_own_term_or_never() {
    let cell = Cell::new().await;
    cell.elect(1, 3).await;
    let transaction = with_key(add_and("Add"));
    let what = OperationRef::Transaction(&transaction);
    for term in [1, 2, 4] {
        let said = deliver(cell.router(1), &heading(term, 0), what).await;
        assert!(matches!(said, Ok(Reply::NotHere { .. })), "{said:?}");
    }
    assert_eq!(cell.records(), [0, 0]);
    deliver(cell.router(1), &heading(3, 0), what).await.unwrap();
    assert_eq!(cell.records(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn an_answer_that_is_too_long_to_travel_goes_without_its_data() {
    let limits = RouterLimits {
        answer_bytes: 2_000,
        ..LIMITS
    };
    let cell = Cell::with_limits(limits).await;
    cell.elect(1, 1).await;
    // An event takes about 20 bytes with its data, and 8 without.
    for (times, has_data) in [(10, true), (80, false)] {
        let many = |id| item(id, "AddMany", json!({"amount": 1, "times": times}));
        let mut transaction = list(&[many(FIRST), many(SECOND)]);
        transaction.request.representation = true;
        let answer = cell.transact(2, &transaction).await;
        let TransactionAnswer::Accepted { results, .. } = answer else {
            panic!("{answer:?}");
        };
        let events: Vec<_> = results.iter().flat_map(|it| it.events.iter()).collect();
        assert_eq!(events.len(), 2 * times);
        assert!(events.iter().all(|it| it.data.is_some() == has_data));
    }
}
