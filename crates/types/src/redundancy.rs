//! The text form of a volume's number of copies.

/// The most copies that a volume can have.
pub const COPIES_MAX: u8 = 8;

/// Parses `replica:N`, where N is 1 to [`COPIES_MAX`].
///
/// Case, blanks and a plural are ignored, and `=`, `-` or nothing may replace the colon. A bare number is refused, because it
/// could count either all copies or the additional ones.
pub fn copies(redundancy: &str) -> Option<u8> {
    let text = redundancy.trim().to_ascii_lowercase();
    let rest = text.strip_prefix("replica")?;
    let rest = rest.strip_prefix('s').unwrap_or(rest).trim_start();
    let copies = rest.strip_prefix([':', '=', '-']).unwrap_or(rest).trim_start().parse().ok()?;
    (1..=COPIES_MAX).contains(&copies).then_some(copies)
}

#[cfg(test)]
mod tests {
    use super::copies;

    #[test]
    fn copies_are_one_to_eight() {
        assert_eq!((copies("replica:1"), copies("replica:8")), (Some(1), Some(8)));
        for bad in ["replica:0", "replica:9", "replica:", "2", "erasure:4+2", "replica:-2", "replica:2 3"] {
            assert_eq!(copies(bad), None, "{bad}");
        }
    }

    #[test]
    fn every_unambiguous_spelling_is_accepted() {
        for text in
            ["Replica:2", "replica: 2", " REPLICA : 2\n", "replicas=2", "replica-2", "replica 2", "replica2"]
        {
            assert_eq!(copies(text), Some(2), "{text}");
        }
    }
}
