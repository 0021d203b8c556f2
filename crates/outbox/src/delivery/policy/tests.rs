//! Runs the policy against simulated receivers, in simulated time.

use std::collections::BTreeMap;

use proptest::prelude::*;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::*;

/// When a simulation ends.
const END_MS: u64 = 900_000;

#[derive(Debug, Default)]
struct Fate {
    attempts: Attempts,
    sent_ms: Vec<u64>,
    passed_ms: Option<u64>,
    is_parked: bool,
    was_provisional: bool,
}

enum Step {
    Send,
    Answer(Counts, Option<Failure>),
}

/// Sends each message from its arrival until accepted or permanently parked. `receiver` maps a message index and time
/// to a latency and failure.
fn simulate(
    seed: u64,
    arrivals_ms: &[u64],
    mut receiver: impl FnMut(usize, u64, &mut StdRng) -> (u64, Option<Failure>),
) -> Vec<Fate> {
    let (mut policy, start) = (Policy::new(false), Instant::now());
    let mut random = StdRng::seed_from_u64(seed);
    let mut fates: Vec<Fate> = arrivals_ms.iter().map(|_| Fate::default()).collect();
    let arrivals = arrivals_ms.iter().enumerate();
    let mut steps: BTreeMap<_, _> = arrivals.map(|(n, at)| ((*at, n), Step::Send)).collect();
    while let Some(((ms, n), step)) = steps.pop_first().filter(|((ms, _), _)| *ms < END_MS) {
        let (now, jitter) = (
            start + Duration::from_millis(ms),
            random.random_range(0.5..1.0),
        );
        let fate = &mut fates[n];
        let (wait, next) = match step {
            Step::Send => match policy.admit(fate.attempts.count > 0, now, jitter) {
                Ok(permit) => {
                    fate.sent_ms.push(ms);
                    let (latency_ms, failure) = receiver(n, ms, &mut random);
                    let answer = Step::Answer(permit.counts, failure);
                    (Duration::from_millis(latency_ms), answer)
                }
                Err(until) => {
                    let spread = Duration::from_millis(random.random_range(1..50));
                    (until - now + spread, Step::Send)
                }
            },
            Step::Answer(sent, None) => {
                policy.passed(&fate.attempts, sent, now);
                fate.passed_ms = Some(ms);
                continue;
            }
            Step::Answer(sent, Some(failure)) => {
                match policy.failed(&mut fate.attempts, sent, (failure, "no"), now, jitter) {
                    Verdict::RetryAfter(wait) => (wait, Step::Send),
                    Verdict::ParkProvisionally(wait) => {
                        (fate.attempts, fate.was_provisional) = (fate.attempts.parked(), true);
                        (wait, Step::Send)
                    }
                    verdict => {
                        assert_eq!(verdict, Verdict::Park);
                        fate.is_parked = true;
                        continue;
                    }
                }
            }
        };
        steps.insert((ms + u64::try_from(wait.as_millis()).unwrap(), n), next);
    }
    fates
}

fn answered() -> impl Strategy<Value = Failure> {
    prop_oneof![Just(Failure::Refused), Just(Failure::Failed(None))]
}

fn any_failure() -> impl Strategy<Value = Failure> {
    let later = Failure::Failed(Some(Duration::from_secs(1)));
    prop_oneof![answered(), Just(Failure::Unreached), Just(later)]
}

/// `failing` messages at the start, and then a steady stream of others.
fn traffic(failing: usize, interval_ms: u64) -> Vec<u64> {
    let others = (1..)
        .map(|n| n * interval_ms)
        .take_while(|ms| *ms < 100_000);
    std::iter::repeat_n(0, failing).chain(others).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn an_outage_at_any_time_heals_by_itself(
        seed: u64,
        arrivals in prop::collection::vec(0_u64..5000, 1..120),
        begin in 0_u64..5000,
        length in 1_u64..100_000,
        slowest in 2_u64..3000,
        failure in any_failure(),
    ) {
        let fates = simulate(seed, &arrivals, |_, ms, random| {
            match (begin..begin + length).contains(&ms) {
                true => (1, Some(failure)),
                false => (random.random_range(1..slowest), None),
            }
        });
        for fate in fates {
            prop_assert!(fate.passed_ms.is_some_and(|ms| ms < begin + length + 80_000), "{fate:?}");
        }
    }

    #[test]
    fn while_all_fail_nothing_is_parked_and_requests_are_few(
        seed: u64,
        arrivals in prop::collection::vec(0_u64..100, 2..40),
        failure in any_failure(),
    ) {
        let fates = simulate(seed, &arrivals, |_, _, _| (1, Some(failure)));
        prop_assert!(fates.iter().all(|fate| !fate.is_parked && !fate.was_provisional));
        prop_assert!(fates.iter().all(|fate| !fate.sent_ms.is_empty()));
        let requests: usize = fates.iter().map(|fate| fate.sent_ms.len()).sum();
        prop_assert!(requests <= arrivals.len() + 15 + END_MS as usize / 5000, "{requests}");
    }

    #[test]
    fn messages_that_fail_among_others_are_parked_and_delay_nobody(
        seed: u64,
        failing in 1_usize..20,
        interval in 100_u64..2000,
        failure in answered(),
    ) {
        let arrivals = traffic(failing, interval);
        let fates = simulate(seed, &arrivals, |n, _, _| (5, (n < failing).then_some(failure)));
        prop_assert!(fates[..failing].iter().all(|fate| fate.is_parked), "{:?}", &fates[..failing]);
        for (fate, arrival) in fates.iter().zip(arrivals).skip(failing) {
            prop_assert!(fate.passed_ms.is_some_and(|ms| ms < arrival + 1000), "{fate:?}");
        }
    }

    #[test]
    fn what_never_reaches_the_receiver_is_never_parked(seed: u64, failing in 1_usize..20) {
        let fates = simulate(seed, &traffic(failing, 200), |n, ms, _| {
            (5, (n < failing && ms < 90_000).then_some(Failure::Unreached))
        });
        prop_assert!(fates.iter().all(|fate| fate.passed_ms.is_some() && !fate.was_provisional));
    }

    #[test]
    fn a_sink_that_fails_at_random_parks_only_what_always_fails(seed: u64, rate in 0.01..0.2) {
        let fates = simulate(seed, &traffic(1, 50), |n, _, random| {
            (5, (n == 0 || random.random_bool(rate)).then_some(Failure::Failed(None)))
        });
        prop_assert!(fates[0].is_parked, "{:?}", fates[0]);
        prop_assert!(fates[1..].iter().all(|fate| fate.passed_ms.is_some()));
    }

    #[test]
    fn nothing_is_sent_before_retry_after(seed: u64, wait_ms in 100_u64..50_000) {
        let later = Failure::Failed(Some(Duration::from_millis(wait_ms)));
        let fates = simulate(seed, &traffic(1, 500), |_, ms, _| (1, (ms == 0).then_some(later)));
        let mut sent = fates.iter().flat_map(|fate| &fate.sent_ms);
        prop_assert!(sent.all(|ms| *ms == 0 || *ms > wait_ms));
        prop_assert!(fates.iter().all(|fate| fate.passed_ms.is_some()));
    }
}

#[test]
fn eight_failures_in_a_row_are_chance_where_every_fifth_attempt_fails() {
    for seed in 0..10 {
        let mut unlucky = 0..8;
        let fates = simulate(seed, &traffic(0, 50), |n, _, random| {
            let fails = (n == 100 && unlucky.next().is_some()) || random.random_bool(0.2);
            (5, fails.then_some(Failure::Failed(None)))
        });
        assert!(fates[100].passed_ms.is_some(), "{seed}: {:?}", fates[100]);
    }
}

#[test]
fn a_lone_message_is_parked_only_if_it_is_refused_and_then_provisionally() {
    let lone = |failure| simulate(1, &[0], |_, _, _| (1, Some(failure))).remove(0);
    let (refused, failed) = (lone(Failure::Refused), lone(Failure::Failed(None)));
    assert!(refused.was_provisional && !refused.is_parked);
    assert!(refused.sent_ms[2] < 1000 && refused.sent_ms[3] > 10_000);
    assert!(!failed.was_provisional && !failed.is_parked);
}

#[test]
fn an_expired_batch_is_split_and_its_culprit_is_parked_once_others_pass() {
    let (mut policy, now) = (Policy::new(true), Instant::now());
    let mut culprit = Attempts::default();
    let mut expire = |policy: &mut Policy, failure| {
        let sent = policy.counts();
        policy.failed(&mut culprit, sent, (failure, "expired"), now, 1.0)
    };
    let batch = Failure::BatchExpired { is_shared: true };
    let again = |alone| Verdict::LeaseAgain { alone };
    assert_eq!(expire(&mut policy, batch), again(false));
    assert_eq!(expire(&mut policy, batch), again(true));
    for _ in 0..20 {
        assert_eq!(expire(&mut policy, Failure::Expired), again(true));
    }
    for expected in [again(true), again(true), Verdict::Park] {
        policy.passed(&Attempts::default(), policy.counts(), now);
        assert_eq!(expire(&mut policy, Failure::Expired), expected);
    }
}
