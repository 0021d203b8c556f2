//! Lists orders in which the events of several streams can arrive.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// With more interleavings than this, only a sample is tested.
const MAX_ORDERS: usize = 1_000;

/// Interleavings that preserve each stream's order.
pub(super) fn of(streams: &[Vec<usize>]) -> Vec<Vec<usize>> {
    // An interleaving is encoded as a sequence of stream indexes.
    let sorted = streams.iter().enumerate();
    let sorted: Vec<usize> = sorted.flat_map(|(at, all)| vec![at; all.len()]).collect();
    let all = std::iter::successors(Some(sorted.clone()), |order| next_permutation(order));
    let mut orders: Vec<Vec<usize>> = all.take(MAX_ORDERS + 1).collect();
    if orders.len() > MAX_ORDERS {
        orders = sample(&sorted, streams.len());
    }
    let items = |order: Vec<usize>| {
        let mut streams: Vec<_> = streams.iter().map(|all| all.iter().copied()).collect();
        let next = |at: usize| streams.get_mut(at)?.next();
        order.into_iter().filter_map(next).collect()
    };
    orders.into_iter().map(items).collect()
}

/// The next distinct permutation in lexicographic order.
fn next_permutation(order: &[usize]) -> Option<Vec<usize>> {
    let pivot = order.windows(2).rposition(|pair| pair[0] < pair[1])?;
    let larger = order.iter().rposition(|item| *item > order[pivot])?;
    let mut next = order.to_vec();
    next.swap(pivot, larger);
    next[pivot + 1..].reverse();
    Some(next)
}

/// Returns a sample of interleavings. For each stream, it has one in which all of that stream's events come first and
/// one in which they come last, as if its shard were ahead or lagging. The rest are seeded shuffles.
fn sample(sorted: &[usize], streams: usize) -> Vec<Vec<usize>> {
    let ordered_by = |key: &dyn Fn(usize, usize) -> u64| {
        let mut places: Vec<(usize, usize)> = sorted.iter().copied().enumerate().collect();
        places.sort_by_key(|(place, stream)| key(*place, *stream));
        places.into_iter().map(|(_, stream)| stream).collect()
    };
    let mut orders = Vec::new();
    for chosen in 0..streams {
        orders.push(ordered_by(&|_, stream| u64::from(stream != chosen)));
        orders.push(ordered_by(&|_, stream| u64::from(stream == chosen)));
    }
    for seed in 0..MAX_ORDERS as u64 {
        let shuffled = |place: usize, _| xxh3_64_with_seed(&(place as u64).to_le_bytes(), seed);
        orders.push(ordered_by(&shuffled));
    }
    orders
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn few_events_are_tried_in_every_order() {
        let orders = of(&[vec![0, 2], vec![1]]);
        assert_eq!(orders, [[0, 2, 1], [0, 1, 2], [1, 0, 2]]);
        assert_eq!(of(&[]), [Vec::<usize>::new()]);
    }

    #[test]
    fn many_events_are_sampled_and_each_stream_keeps_its_order() {
        let streams: Vec<Vec<usize>> = (0..3).map(|n| (n * 20..n * 20 + 20).collect()).collect();
        let orders = of(&streams);
        assert!(orders.iter().collect::<BTreeSet<_>>().len() > MAX_ORDERS);
        for stream in &streams {
            assert!(orders.iter().any(|order| order.starts_with(stream)));
            assert!(orders.iter().any(|order| order.ends_with(stream)));
            for order in &orders {
                let own = order.iter().filter(|item| stream.contains(item));
                assert!(own.eq(stream));
            }
        }
    }
}
