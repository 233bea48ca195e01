//! Merges the rows of several partitions in key order.

use namespace::{RowsError, combine_row};

use super::Each;

type Row = (Vec<u8>, Vec<u8>);

/// Visits the combined rows of `partitions`, which are given by number.
pub(super) fn visit(
    mut partitions: Vec<impl Iterator<Item = Result<Row, RowsError>>>,
    each: Each<'_>,
) -> Result<(), RowsError> {
    let heads: Result<Vec<Option<Row>>, _> =
        partitions.iter_mut().map(|rows| rows.next().transpose()).collect();
    let mut heads = heads?;
    while let Some(key) = heads.iter().flatten().map(|(key, _)| key).min().cloned() {
        let mut combined = None;
        for (number, (head, rows)) in heads.iter_mut().zip(&mut partitions).enumerate() {
            if let Some((_, value)) = head.take_if(|(next, _)| *next == key) {
                combined = combine_row(&key, combined, number, value)?;
                *head = rows.next().transpose()?;
            }
        }
        if combined.is_some_and(|value| !each(&key, &value)) {
            break;
        }
    }
    Ok(())
}
