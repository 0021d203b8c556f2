//! Tests the order of circuit-breaker probes.

use super::*;

/// Queues streams with these attempt counts, and returns their indexes in probe order.
fn probed(queue: Queue, counts: &[u32]) -> Vec<u64> {
    let mut window = Window::default();
    for (position, count) in (0_u64..).zip(counts) {
        let stream = StreamName::new("account", &position.to_string()).expect("a valid id");
        let mut attempts = Attempts::default();
        attempts.count = *count;
        window.open_stream(&stream, attempts);
        let message = Message {
            stream,
            place: (1, 0),
            next_place: (1, 1),
            position,
            time_us: 0,
            id: String::new(),
            seek: None,
            event_type: None,
            body: bytes::Bytes::new(),
            defect: None,
            revision: 0,
            trace: None,
            outgoing_trace: None,
        };
        window.push(message, false);
    }
    let probe = |_| {
        window.choose_probe(queue);
        window.take(queue, 1)[0][0].position
    };
    counts.iter().map(probe).collect()
}

#[test]
fn probes_alternate_between_the_newest_least_tried_lane_and_the_oldest() {
    assert_eq!(probed(Queue::First, &[0; 5]), [4, 0, 3, 1, 2]);
    assert_eq!(probed(Queue::Retries, &[9, 1, 5, 1, 5]), [3, 0, 1, 2, 4]);
}
