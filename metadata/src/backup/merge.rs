//! Merges the rows of several partitions in key order.

use std::collections::VecDeque;

use namespace::{RowsError, combine_row, key_in_point};

use super::Each;

type Row = (Vec<u8>, Vec<u8>);

/// See [`combine_row`].
type Combine = fn(&[u8], Option<Vec<u8>>, usize, Vec<u8>) -> Result<Option<Vec<u8>>, RowsError>;

/// Visits the combined rows of `partitions`, which are given by number.
pub(super) fn visit(
    partitions: Vec<impl Iterator<Item = Result<Row, RowsError>>>,
    each: Each<'_>,
) -> Result<(), RowsError> {
    merge(partitions, combine_row, each)
}

/// Visits all rows of `partitions` under the keys that they have in a recovery point.
pub(super) fn visit_apart(
    partitions: Vec<impl Iterator<Item = Result<Row, RowsError>>>,
    each: Each<'_>,
) -> Result<(), RowsError> {
    let renamed = (0..).zip(partitions).map(|(partition, rows)| in_point(partition, rows));
    merge(renamed.collect(), |_, _, _, value| Ok(Some(value)), each)
}

/// The rows that get another key wait in memory for their place in the order. They are a few for each volume and node.
fn in_point(
    partition: u8,
    rows: impl Iterator<Item = Result<Row, RowsError>>,
) -> impl Iterator<Item = Result<Row, RowsError>> {
    let (mut rows, mut renamed) = (rows.peekable(), VecDeque::<Row>::new());
    std::iter::from_fn(move || {
        while let Some(Ok((key, value))) = rows.peek_mut()
            && let Some(key) = key_in_point(partition, key)
        {
            renamed.push_back((key, std::mem::take(value)));
            rows.next();
        }
        match (renamed.front(), rows.peek()) {
            (Some((waiting, _)), Some(Ok((next, _)))) if next < waiting => rows.next(),
            _ => renamed.pop_front().map(Ok).or_else(|| rows.next()),
        }
    })
}

fn merge(
    mut partitions: Vec<impl Iterator<Item = Result<Row, RowsError>>>,
    combine: Combine,
    each: Each<'_>,
) -> Result<(), RowsError> {
    let heads: Result<Vec<Option<Row>>, _> =
        partitions.iter_mut().map(|rows| rows.next().transpose()).collect();
    let mut heads = heads?;
    while let Some(key) = heads.iter().flatten().map(|(key, _)| key).min().cloned() {
        let mut combined = None;
        for (number, (head, rows)) in heads.iter_mut().zip(&mut partitions).enumerate() {
            if let Some((_, value)) = head.take_if(|(next, _)| *next == key) {
                combined = combine(&key, combined, number, value)?;
                *head = rows.next().transpose()?;
            }
        }
        if combined.is_some_and(|value| !each(&key, &value)) {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_rows_of_a_recovery_point_are_in_order_and_none_hides_another() {
        let key = |volume: u8, rest: &str| {
            [&[namespace::NAMESPACE_TABLE, 0, 0, 0, volume][..], rest.as_bytes()].concat()
        };
        let partition = |own: u8| {
            let keys = [key(0, "c"), key(0, &format!("o{own}")), key(0, "t"), key(0, "z"), key(9 - own, "V")];
            keys.into_iter().map(move |key| Ok((key, vec![own])))
        };
        let mut seen = Vec::new();
        let mut note = |key: &[u8], _: &[u8]| {
            seen.push(key.to_vec());
            true
        };
        super::visit_apart(vec![partition(0), partition(1)], &mut note).expect("no error");
        let cluster = ["c", "o0", "o1", "t", "y\x01c", "y\x01t", "y\x01z", "z"].map(|rest| key(0, rest));
        assert_eq!(seen, [&cluster[..], &[key(8, "V"), key(9, "V")]].concat());
    }
}
