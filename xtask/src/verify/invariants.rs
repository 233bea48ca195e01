//! Each invariant of ARCHITECTURE.md has tests that guard it, and they exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, ensure};
use tooling::tree;

use super::{Findings, markdown};

/// The page whose section "Invariants" is a numbered list.
const INVARIANTS: &str = "ARCHITECTURE.md";

/// The page whose section "Guards" has the rows `| number | guards in backticks |`.
const GUARDS: &str = "crates/testing/README.md";

/// The cell with the guards of each invariant, by number. It is empty for an invariant without a row.
type Guards = BTreeMap<u32, String>;

/// What is wrong with the guards, if `known` are all there are: tests, `verify CHECK` and `test STAGE`.
pub fn unguarded(known: &BTreeSet<String>) -> anyhow::Result<Findings> {
    Ok(missing(&load()?, |guard| known.contains(guard)))
}

/// The invariants that none of the gate's guards protects.
pub fn outside_the_gate(of_gate: &BTreeSet<String>) -> anyhow::Result<Findings> {
    Ok(without_any(&load()?, |guard| of_gate.contains(guard)))
}

fn load() -> anyhow::Result<Guards> {
    let read = |page| tree::text(Path::new(page))?.with_context(|| format!("{page} is not text"));
    parse(&read(INVARIANTS)?, &read(GUARDS)?)
}

fn parse(invariants: &str, guards: &str) -> anyhow::Result<Guards> {
    let list = markdown::section(invariants, "Invariants").unwrap_or_default();
    let numbers = list.iter().filter_map(|(_, line)| line.split_once(". ")?.0.parse().ok());
    let mut found: Guards = numbers.map(|number| (number, String::new())).collect();
    ensure!(!found.is_empty(), "{INVARIANTS} lists no invariant");
    for (_, line) in markdown::section(guards, "Guards").unwrap_or_default() {
        if let Some([number, cell]) = markdown::cells(line).as_deref()
            && let Ok(number) = number.parse()
        {
            let entry = found
                .get_mut(&number)
                .with_context(|| format!("{GUARDS}: there is no invariant {number}"))?;
            entry.push_str(cell);
        }
    }
    Ok(found)
}

fn without_any(guards: &Guards, is_in_gate: impl Fn(&str) -> bool) -> Findings {
    let unguarded = guards.iter().filter(|(_, cell)| !markdown::code(cell).any(&is_in_gate));
    unguarded.map(|(number, _)| format!("{GUARDS}: invariant {number} has no guard in the gate")).collect()
}

fn missing(guards: &Guards, known: impl Fn(&str) -> bool) -> Findings {
    let wrong = |(number, cell): (&u32, &String)| {
        wrong_guards(&format!("{GUARDS}: invariant {number}"), cell, &known)
    };
    guards.iter().flat_map(wrong).collect()
}

/// What is wrong with the guards in a table's cell; `what` they guard.
pub(super) fn wrong_guards(what: &str, cell: &str, known: impl Fn(&str) -> bool) -> Findings {
    let guards: Vec<&str> = markdown::code(cell).collect();
    if guards.is_empty() {
        return vec![format!("{what} names no test")];
    }
    let unknown = guards.into_iter().filter(|guard| !known(guard));
    unknown.map(|guard| format!("{what} names {guard}, which is no test")).collect()
}

#[cfg(test)]
mod tests {
    use super::{Guards, missing, parse, without_any};

    fn guards(rows: &str) -> anyhow::Result<Guards> {
        parse(
            "## Invariants\n1. It holds. Always.\n",
            &format!("## Guards\n| invariant | guards |\n|---|---|\n{rows}"),
        )
    }

    #[test]
    fn each_invariant_has_a_guard_in_the_gate() {
        let guards = guards("| 1 | `test a`, `test b` |\n").expect("valid");
        assert!(without_any(&guards, |guard| guard == "test b").is_empty());
        assert_eq!(without_any(&guards, |guard| guard == "test c").len(), 1);
    }

    #[test]
    fn each_invariant_names_a_known_test() {
        let check = |rows| missing(&guards(rows).expect("valid"), |guard| guard == "a::b").len();
        assert_eq!(check("| 1 | `a::b` |\n"), 0);
        assert_eq!(check("| 1 | `a::c` |\n"), 1, "unknown");
        assert_eq!(check(""), 1, "without a row");
        assert!(guards("| 2 | `a::b` |\n").is_err(), "a row without an invariant");
        assert!(parse("## Invariants\n", "").is_err(), "no invariant at all");
    }
}
