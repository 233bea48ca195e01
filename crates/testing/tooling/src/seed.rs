//! The `--seed` flag.

use std::hash::{BuildHasher, RandomState};

/// Parses a number, or `new` for a random seed that is short enough to type again.
pub fn parse(text: &str) -> Result<u64, String> {
    match text {
        "new" => Ok(u64::from(RandomState::new().hash_one(text) as u32)),
        number => number.parse().map_err(|_| "expected a number or `new`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn a_seed_is_a_number_or_drawn() {
        assert_eq!(parse("7"), Ok(7));
        assert!(parse("seven").is_err());
        // All equal once in 2^96 runs.
        assert!((0..3).any(|_| parse("new") != parse("new")));
    }
}
