//! The buffer against a plain map, and its size.

use phalanx_actors::views::Stored;

use super::*;
use crate::store::staged::change;

fn absorb(buffer: &mut RowBuffer, key: &Key, row: Option<&[Value]>) {
    buffer.absorb(std::iter::once(change(0, key, Stored::Unknown, row)));
}

/// Empties the buffer, and returns its rows in the order of its slices.
fn drain(buffer: &mut RowBuffer) -> Vec<(Key, Option<Vec<Value>>)> {
    let mut rows = Vec::new();
    while let Some(slice) = buffer.pop_slice() {
        let mut decoder = Decoder(&slice);
        assert_eq!(decoder.number().unwrap(), 0);
        while !decoder.0.is_empty() {
            rows.push((decoder.value().unwrap(), decoder.row().unwrap()));
        }
    }
    assert_eq!(buffer.bytes, 0);
    rows
}

fn scattered(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 16
}

#[test]
fn a_small_row_takes_less_than_a_hundred_bytes() {
    const ROWS: u64 = 10_000;
    let mut buffer = RowBuffer::new(1, false);
    for number in 0..ROWS {
        let id = Value::from(format!("a-{:012x}", scattered(number)));
        let row = [id, "ada".into(), "EUR".into(), Value::Integer(12_345)];
        absorb(&mut buffer, &row[0], Some(&row));
    }
    let bytes = buffer.bytes as u64;
    assert!((50 * ROWS..100 * ROWS).contains(&bytes), "{bytes}");
    assert_eq!(drain(&mut buffer).len() as u64, ROWS);
}

#[test]
fn rows_of_any_size_are_read_and_staged_as_from_a_sorted_map() {
    let keys: [fn(u64) -> Key; 3] = [
        |it| Value::Integer(it as i64 - 500),
        |it| Value::Time(jiff::Timestamp::from_second(it as i64 - 500).unwrap()),
        |it| {
            format!(
                "é{}{}",
                it % 20,
                ["", "/", "/9s", "0", "."][it as usize % 7 % 5].repeat(it as usize % 9)
            )
            .into()
        },
    ];
    for key_of in keys {
        let (mut buffer, mut model) = (RowBuffer::new(1, false), BTreeMap::new());
        for step in 0..5000 {
            let random = scattered(scattered(step));
            let key = key_of(random % 1000);
            let buffered = buffer.get(0, &key).map(|it| Decoder(it).row().unwrap());
            assert_eq!(buffered.as_ref(), model.get(&key));
            let length = [0, 1, 5, 20, 60, 300, 2 * LEAF_BYTES][(random >> 20) as usize % 7];
            let row = (length > 0).then(|| vec![key.clone(), "1s".repeat(length).into()]);
            absorb(&mut buffer, &key, row.as_deref());
            model.insert(key, row);
        }
        for id in (0..21).map(|it| format!("é{it}")) {
            let found = buffer.owned(0, &id).unwrap().into_iter();
            let mut owned = model.clone();
            owned.retain(|key, _| text_of(key).split('/').next() == Some(id.as_str()));
            assert!(found.map(|it| (it.key, it.values)).eq(owned), "{id}");
        }
        assert!(drain(&mut buffer).into_iter().eq(model));
    }
}
