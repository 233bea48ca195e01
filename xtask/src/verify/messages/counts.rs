//! Counts the untyped errors of each crate, and compares them with the recorded counts, which may only fall.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;

use super::tokens::{Token, begins_with, nesting};
use crate::verify::Findings;

/// The recorded counts.
pub const FILE: &str = "xtask/error-counts.txt";

const HEADER: &str = "\
# The untyped errors that each crate still has. The counts may only fall; `cargo xtask error-counts` lowers them.
# Columns: the crate, uses of Result<_, String>, and types with a name like Refusal or Failure.
";

/// By crate: the uses of `Result<_, String>`, and the vaguely named types.
pub type Counts = BTreeMap<String, [usize; 2]>;

/// What each column counts, and what to write instead.
const COLUMNS: [(&str, &str); 2] = [
    ("uses of Result<_, String>", "return a thiserror enum, or a status::problem::Problem"),
    ("types with a name like Refusal or Failure", "use status::problem::Problem, or an enum called ...Error"),
];

/// The endings of names that only say that something went wrong.
const VAGUE: &str = "Complaint Denial Denied Failure Problem Refusal Refused Rejected Rejection Trouble";

/// The counts of one file.
pub fn of(tokens: &[Token]) -> [usize; 2] {
    let count =
        |is_match: fn(&[Token]) -> bool| (0..tokens.len()).filter(|at| is_match(&tokens[*at..])).count();
    [count(is_string_result), count(is_vague_type)]
}

fn is_string_result(tokens: &[Token]) -> bool {
    if !begins_with(tokens, &["Result", "<"]) {
        return false;
    }
    let mut depth = 0;
    let arguments = tokens[1..].iter().take_while(|token| {
        depth += nesting(token) + i32::from(token.code() == "<") - i32::from(token.code() == ">");
        depth > 0
    });
    let arguments: Vec<&str> = arguments.map(Token::code).collect();
    matches!(arguments[..], [.., ",", "String"] | [.., ",", "String", ","])
}

fn is_vague_type(tokens: &[Token]) -> bool {
    let [keyword, name, ..] = tokens else { return false };
    matches!(keyword.code(), "struct" | "enum" | "type")
        && VAGUE.split(' ').any(|ending| name.code().trim_end_matches('s').ends_with(ending))
}

/// Reports each count that has risen, and each that has fallen without being recorded.
pub fn differences(actual: &Counts, allowed: &Counts) -> Findings {
    let mut findings = Findings::new();
    for name in actual.keys().chain(allowed.keys()).collect::<BTreeSet<_>>() {
        for (column, (what, instead)) in COLUMNS.iter().enumerate() {
            let [has, may] = [actual, allowed].map(|counts| counts.get(name).map_or(0, |row| row[column]));
            if has > may {
                findings.push(format!("{name} has {has} {what}, and {FILE} allows {may}; {instead}"));
            } else if has < may {
                findings.push(format!("{name} has only {has} {what} left; run `cargo xtask error-counts`"));
            }
        }
    }
    findings
}

/// The lower of both counts, without the crates that have none left.
pub fn lowered(actual: &Counts, allowed: &Counts) -> Counts {
    let rows = allowed.iter().filter_map(|(name, may)| {
        let has = actual.get(name)?;
        Some((name.clone(), [may[0].min(has[0]), may[1].min(has[1])]))
    });
    rows.filter(|(_, row)| *row != [0, 0]).collect()
}

pub fn parse(text: &str) -> anyhow::Result<Counts> {
    let rows = text.lines().filter(|line| !line.starts_with('#'));
    rows.map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name, results, types] => Ok((name.to_owned(), [results.parse()?, types.parse()?])),
        _ => bail!("expected a crate and two numbers, not {line:?}"),
    })
    .collect()
}

pub fn to_text(counts: &Counts) -> String {
    let rows = counts.iter().map(|(name, [results, types])| format!("{name:<16}{results:>3}{types:>3}\n"));
    HEADER.to_owned() + &rows.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::super::tokens::{Language, split};
    use super::{differences, lowered, of, parse, to_text};

    #[test]
    fn untyped_errors_are_counted() {
        for (source, expected) in [
            ("fn f() -> Result<(), String> {}", [1, 0]),
            ("type Done<T> = Pin<Box<dyn Future<Output = Result<Vec<(T, fn() -> u8)>, String>>>>;", [1, 0]),
            ("fn f() -> Result<\n    u8,\n    String,\n> {}", [1, 0]),
            ("fn f() -> Result<String, E> {} fn g() -> io::Result<String> {}", [0, 0]),
            ("fn f() -> Result<Map<u8, String>> {} fn g() -> Result<(u8, String)> {}", [0, 0]),
            ("enum Refusal {} pub struct MountFailure; type Rejections = u8;", [0, 3]),
            ("enum MountError { Refused } struct RefusedNode; // struct Failure", [0, 0]),
        ] {
            assert_eq!(of(&split(source, Language::Rust)), expected, "{source}");
        }
    }

    #[test]
    fn a_count_may_only_fall() {
        let counts = |text: &str| parse(text).expect("valid");
        let allowed = counts("a 2 1\nb 1 0");
        assert_eq!(counts(&to_text(&allowed)), allowed);
        assert_eq!(differences(&counts("a 2 1\nb 1 0\nc 0 0"), &allowed), [""; 0]);
        for actual in ["a 3 1\nb 1 0", "a 2 2\nb 1 0", "a 2 1\nb 1 0\nc 1 0", "a 2 1"] {
            assert_eq!(differences(&counts(actual), &allowed).len(), 1, "{actual}");
        }
        assert_eq!(lowered(&counts("a 1 5\nb 0 0\nc 4 4"), &allowed), counts("a 1 1"));
    }
}
