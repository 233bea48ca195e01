//! Rounds, and the tables of their results.

use anyhow::Context;

/// The figures of one subject in each round.
pub struct Rounds<const N: usize>(Vec<[f64; N]>);

impl<const N: usize> Rounds<N> {
    /// The median of each figure.
    pub fn medians(&self) -> [f64; N] {
        std::array::from_fn(|at| crate::bench::median(self.0.iter().map(|round| round[at]).collect()))
    }

    /// The largest value of each figure.
    pub fn maxima(&self) -> [f64; N] {
        std::array::from_fn(|at| self.0.iter().map(|round| round[at]).fold(f64::NAN, f64::max))
    }
}

/// Measures each named subject once in each round, in rotating order. `measure` also gets the number of the round.
pub fn in_turns<Name: AsRef<str>, Subject, const N: usize>(
    row: &str,
    rounds: u16,
    subjects: &mut [(Name, Subject)],
    mut measure: impl FnMut(&mut Subject, u64) -> anyhow::Result<[f64; N]>,
) -> anyhow::Result<Vec<Rounds<N>>> {
    let count = subjects.len();
    let mut results: Vec<_> = (0..count).map(|_| Rounds(Vec::new())).collect();
    for round in 0..usize::from(rounds) {
        for turn in (0..count).map(|turn| (turn + round) % count) {
            let (name, subject) = &mut subjects[turn];
            let figures = measure(subject, round as u64);
            results[turn].0.push(figures.with_context(|| format!("measure {row} on {}", name.as_ref()))?);
        }
    }
    for ((name, _), Rounds(rounds)) in subjects.iter().zip(&results) {
        eprintln!("{row}, {}: {rounds:.2?}", name.as_ref());
    }
    Ok(results)
}

/// What a row must reach.
#[derive(Clone, Copy)]
pub enum Goal {
    None,
    AtLeast(f64),
    AtMost(f64),
    RatioAtLeast(f64),
    RatioAtMost(f64),
}

/// A table in Markdown.
pub struct Table(pub String);

impl Table {
    /// An empty table.
    pub fn new<Text: AsRef<str>>(columns: &[Text]) -> Table {
        let mut table = Table(String::new());
        table.push(columns);
        table.0.push_str(&format!("|{}\n", "---|".repeat(columns.len())));
        table
    }

    /// An empty table for [`Table::compare`].
    pub fn of_comparisons() -> Table {
        Table::new(&["row", "unit", "measured", "compared with", "its figure", "ratio", "goal", "holds"])
    }

    /// Adds a row.
    pub fn push<Text: AsRef<str>>(&mut self, cells: &[Text]) {
        self.0.extend(cells.iter().map(|cell| format!("| {} ", cell.as_ref())));
        self.0.push_str("|\n");
    }

    /// Adds a row that compares a figure with its goal, and with another subject's figure if there is one.
    pub fn compare(&mut self, row: &str, unit: &str, ours: f64, other: Option<(&str, f64)>, goal: Goal) {
        let (name, theirs) = other.unwrap_or(("", f64::NAN));
        let ratio = ours / theirs;
        let (goal, figure, holds) = match goal {
            Goal::None => ("-".to_owned(), f64::NAN, false),
            Goal::AtLeast(least) => (format!("at least {least}"), ours, ours >= least),
            Goal::AtMost(most) => (format!("at most {most}"), ours, ours <= most),
            Goal::RatioAtLeast(least) => (format!("ratio at least {least}"), ratio, ratio >= least),
            Goal::RatioAtMost(most) => (format!("ratio at most {most}"), ratio, ratio <= most),
        };
        let holds = match (figure.is_nan(), holds) {
            (true, _) => "-",
            (_, true) => "yes",
            (_, false) => "**no**",
        };
        self.push(&[row, unit, &number(ours), name, &number(theirs), &number(ratio), &goal, holds]);
    }

    /// The same for the figures of this build and, if there is a second one, of the older binary.
    pub fn compare_with_old(
        &mut self,
        row: &str,
        unit: &str,
        figures: impl IntoIterator<Item = f64>,
        goal: Goal,
    ) {
        let mut figures = figures.into_iter();
        let ours = figures.next().unwrap_or(f64::NAN);
        self.compare(row, unit, ours, figures.next().map(|old| ("old binary", old)), goal);
    }
}

/// A figure with about three digits. NaN stands for a figure that was not measured.
pub fn number(value: f64) -> String {
    match value {
        _ if value.is_nan() => String::new(),
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => format!("{value:.0}"),
    }
}

#[cfg(test)]
mod tests {
    use super::{Goal, Table, in_turns};

    #[test]
    fn the_order_rotates_and_each_subject_keeps_its_figures() {
        let mut order = Vec::new();
        let rounds = in_turns("row", 3, &mut [("a", 10), ("b", 20)], |subject, round| {
            order.push(*subject);
            Ok([(*subject + round) as f64])
        });
        let rounds = rounds.expect("measured");
        assert_eq!(order, [10, 20, 20, 10, 10, 20]);
        assert_eq!((rounds[0].medians(), rounds[1].maxima()), ([11.0], [22.0]));
    }

    #[test]
    fn a_goal_applies_to_the_figure_or_to_the_ratio() {
        let line = |figures: &[f64], goal| {
            let mut table = Table(String::new());
            table.compare_with_old("a", "ms", figures.iter().copied(), goal);
            table.0
        };
        assert_eq!(
            line(&[150.0, 50.0], Goal::RatioAtLeast(3.0)),
            "| a | ms | 150 | old binary | 50.0 | 3.00 | ratio at least 3 | yes |\n"
        );
        assert!(line(&[150.0, 50.0], Goal::AtMost(100.0)).ends_with("| **no** |\n"));
        assert!(line(&[150.0, 50.0], Goal::RatioAtMost(4.0)).ends_with("| yes |\n"));
        assert!(line(&[150.0], Goal::AtLeast(80.0)).ends_with("| yes |\n"));
        assert_eq!(
            line(&[1.0], Goal::RatioAtMost(1.1)),
            "| a | ms | 1.00 |  |  |  | ratio at most 1.1 | - |\n"
        );
    }
}
