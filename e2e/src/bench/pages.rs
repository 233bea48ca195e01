//! Records a benchmark's tables between the marks of its name.
//!
//! If the manual has such marks, it gets the first table, without the columns that only developers need. Everything else goes
//! to the page about the benchmarks' methods, so that each figure stands in one place.

use std::fs;

use anyhow::{Context, bail, ensure};
use tooling::{shell, tree};

const MANUAL: &str = "docs/reference/benchmarks.md";
const METHODS: &str = "e2e/benchmarks/README.md";

/// Draws the manual's chart from its tables.
const CHART: &str = "e2e/benchmarks/chart.py";

/// The columns that say what a row is. Both pages have them.
const LABELS: &[&str] = &["row", "unit"];

/// Goals, and the baselines that only developers compare with.
const FOR_DEVELOPERS: &[&str] = &[
    "goal",
    "holds",
    "memory",
    "file",
    "raw",
    "/ memory",
    "/ file",
    "bare commit",
    "time / commit",
    "old binary",
    "/ old binary",
    "speed / old",
];

/// Replaces what the pages have under `name` with `text`, which consists of paragraphs and tables. Adds the checkout's commit.
pub fn record(name: &str, text: &str) -> anyhow::Result<()> {
    let commit = shell::read(shell::program("git").args(["rev-parse", "--short=8", "HEAD"]))?;
    let source = format!("Commit {}, version {}.", commit.trim(), tooling::image::VERSION);
    let signed = |text: &str| format!("{source}{}{text}", if text.starts_with('|') { "\n\n" } else { " " });
    if !read(MANUAL)?.contains(&mark(name, "begin")) {
        return write(METHODS, name, &signed(text));
    }
    let (manual, rest) = split(text);
    write(MANUAL, name, &signed(&manual))?;
    if !rest.is_empty() {
        write(METHODS, name, &signed(&rest))?;
    }
    shell::run(shell::program("python3").arg(CHART))
}

fn read(page: &str) -> anyhow::Result<String> {
    fs::read_to_string(tree::root().join(page)).with_context(|| format!("read {page}"))
}

fn write(page: &str, name: &str, text: &str) -> anyhow::Result<()> {
    let whole = replaced(&read(page)?, name, text).with_context(|| format!("update {page}"))?;
    fs::write(tree::root().join(page), whole).with_context(|| format!("write {page}"))
}

fn mark(name: &str, side: &str) -> String {
    format!("<!-- {name} {side} -->")
}

/// The page with another table between the marks of that name. A new table goes to the end of the page.
fn replaced(page: &str, name: &str, table: &str) -> anyhow::Result<String> {
    let (begin, end) = (mark(name, "begin"), mark(name, "end"));
    if !page.contains(&begin) && !page.contains(&end) {
        return Ok(format!("{page}\n{begin}\n{table}{end}\n"));
    }
    let (Some(from), Some(to)) = (page.find(&begin), page.find(&end)) else {
        bail!("it lacks one of the lines `{begin}` and `{end}`");
    };
    ensure!(from < to, "`{end}` comes before `{begin}`");
    Ok(format!("{}{begin}\n{table}{}", &page[..from], &page[to..]))
}

/// The manual's part of a text, and the rest.
fn split(text: &str) -> (String, String) {
    let (mut manual, mut rest, mut had_table) = (Vec::new(), Vec::new(), false);
    for block in text.trim_end().split("\n\n") {
        if !block.starts_with('|') {
            manual.push(format!("{block}\n"));
        } else if had_table {
            rest.push(format!("{block}\n"));
        } else {
            had_table = true;
            manual.push(columns(block, |name| !FOR_DEVELOPERS.contains(&name)));
            if header(block).any(|name| FOR_DEVELOPERS.contains(&name)) {
                rest.push(columns(block, |name| LABELS.contains(&name) || FOR_DEVELOPERS.contains(&name)));
            }
        }
    }
    (manual.join("\n"), rest.join("\n"))
}

/// A table with only the columns whose names `keep` accepts.
fn columns(table: &str, keep: impl Fn(&str) -> bool) -> String {
    let mut kept = String::new();
    for line in table.lines() {
        for (cell, _) in cells(line).zip(header(table)).filter(|&(_, name)| keep(name)) {
            kept.push('|');
            kept.push_str(cell);
        }
        kept.push_str("|\n");
    }
    kept
}

fn header(table: &str) -> impl Iterator<Item = &str> {
    cells(table.lines().next().unwrap_or_default()).map(str::trim)
}

fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.trim_matches('|').split('|')
}

#[cfg(test)]
mod tests {
    use super::{replaced, split};

    #[test]
    fn a_table_takes_the_place_of_the_old_one() {
        let page = |table| format!("before\n<!-- a begin -->\n{table}\n<!-- a end -->\nafter\n");
        let new = replaced(&page("old"), "a", "new\n").expect("marks are there");
        assert_eq!(new, page("new"));
        assert_eq!(replaced(&new, "a", "new\n").expect("again"), new);
        let added = replaced(&new, "b", "more\n").expect("a new table");
        assert_eq!(added, format!("{new}\n<!-- b begin -->\nmore\n<!-- b end -->\n"));
        assert!(replaced("<!-- a begin -->", "a", "new").is_err());
        assert!(replaced("<!-- a end --><!-- a begin -->", "a", "new").is_err());
    }

    #[test]
    fn goals_and_further_tables_stay_out_of_the_manual() {
        let costs = "| row | bytes |\n|---|---|\n| a | 3 |\n";
        let text = format!("Medians.\n\n| row | plain | goal |\n|---|---|---|\n| a |  | 2 |\n\n{costs}");
        let (manual, rest) = split(&text);
        assert_eq!(manual, "Medians.\n\n| row | plain |\n|---|---|\n| a |  |\n");
        assert_eq!(rest, format!("| row | goal |\n|---|---|\n| a | 2 |\n\n{costs}"));
        assert_eq!(split(costs), (costs.to_owned(), String::new()));
    }
}
