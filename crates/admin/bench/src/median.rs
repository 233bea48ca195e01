//! Medians and percentiles.

/// The middle value; of an even number the mean of the two in the middle. `None` of nothing.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let half = sorted.len() / 2;
    match (sorted.len(), sorted.len() % 2) {
        (0, _) => None,
        (_, 1) => Some(sorted[half]),
        _ => Some((sorted[half - 1] + sorted[half]) / 2.0),
    }
}

/// The smallest value that at least 99 % of the values do not exceed. `None` if there are no values.
pub(crate) fn p99(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() * 99).div_ceil(100);
    Some(sorted[rank.checked_sub(1)?])
}

#[cfg(test)]
mod tests {
    use super::{median, p99};

    #[test]
    fn one_value_in_a_hundred_exceeds_the_p99() {
        let descending = |count: u32| (1..=count).rev().map(f64::from).collect::<Vec<f64>>();
        for (count, expect) in
            [(0, None), (1, Some(1.0)), (20, Some(20.0)), (100, Some(99.0)), (300, Some(297.0))]
        {
            assert_eq!(p99(&descending(count)), expect, "{count}");
        }
    }

    #[test]
    fn the_middle_is_found_whatever_the_order() {
        for (values, expect) in [
            (&[][..], None),
            (&[7.0][..], Some(7.0)),
            (&[9.0, 1.0][..], Some(5.0)),
            (&[9.0, 1.0, 2.0][..], Some(2.0)),
            (&[5.0, 100.0, 1.0, 4.0, 3.0][..], Some(4.0)),
        ] {
            assert_eq!(median(values), expect, "{values:?}");
        }
    }
}
