//! Each file that a table of ARCHITECTURE.md or of a folder's README names exists, and contains the items named with it.
//!
//! A cell names them as `` `path/to/file.rs`: `function`, `Type` ``, any number of times.

use std::path::Path;

use tooling::tree;

use super::{Findings, maps, markdown};

/// Checks every such cell.
pub fn check() -> anyhow::Result<Findings> {
    let mut findings = Findings::new();
    for page in maps::pages()? {
        let read = |file: &str| {
            [&*page.base.join(file), Path::new(file)]
                .into_iter()
                .find_map(|path| tree::text(path).ok().flatten())
        };
        let missing = missing(&page.text, read);
        findings.extend(missing.into_iter().map(|finding| format!("{}:{finding}", page.path.display())));
    }
    Ok(findings)
}

fn missing(page: &str, read: impl Fn(&str) -> Option<String>) -> Findings {
    let mut findings = Findings::new();
    // The paths of a code map are relative to each crate, and have their own check.
    let code_map = markdown::section(page, maps::CODE_MAP).unwrap_or_default();
    for (number, line) in (1..).zip(page.lines()).filter(|line| !code_map.contains(line)) {
        for (file, items) in markdown::cells(line).into_iter().flatten().flat_map(places) {
            let Some(text) = read(file) else {
                findings.push(format!("{number}: there is no {file}"));
                continue;
            };
            let gone = items.into_iter().filter(|item| !declares(&text, item));
            findings.extend(gone.map(|item| format!("{number}: {file} has no {item}")));
        }
    }
    findings
}

/// The files that a cell names, each with what is named in it.
fn places(cell: &str) -> Vec<(&str, Vec<&str>)> {
    let mut places: Vec<(&str, Vec<&str>)> = Vec::new();
    // Whether the next word in backticks still belongs to the last file.
    let mut goes_on = false;
    let (plain, code) = (cell.split('`').step_by(2), markdown::code(cell));
    for (before, word) in plain.zip(code) {
        if word.contains('/') && word.ends_with(".rs") {
            places.push((word, Vec::new()));
            goes_on = true;
            continue;
        }
        match places.last_mut() {
            Some((_, items)) if goes_on && before.trim() == if items.is_empty() { ":" } else { "," } => {
                items.push(word);
            }
            _ => goes_on = false,
        }
    }
    places
}

/// Whether Rust code has a function, type or constant of that name.
fn declares(text: &str, name: &str) -> bool {
    let goes_on = |c: char| c.is_alphanumeric() || c == '_';
    ["fn", "struct", "enum", "trait", "type", "const", "static"].into_iter().any(|kind| {
        let item = format!("{kind} {name}");
        text.match_indices(&item).any(|(at, _)| !text[at + item.len()..].starts_with(goes_on))
    })
}

#[cfg(test)]
mod tests {
    use super::missing;

    #[test]
    fn what_a_table_names_has_to_be_there() {
        let read = |file: &str| {
            let text = "pub(crate) async fn rename() {}\nconst KNOWN: u8 = 1;\nstruct Names;\n";
            (file == "a/b.rs").then(|| text.to_owned())
        };
        let check = |cell: &str| missing(&format!("# Page\n| step | {cell} |\n"), read);
        for right in [
            "`a/b.rs`: `rename`, `KNOWN`",
            "`a/b.rs`: `Names` has one for each `Op`; `a/b.rs`",
            "an `Op`, then `b.rs`",
            "`a/b.rs`, and an `Op`",
        ] {
            assert!(check(right).is_empty(), "{right}");
        }
        for wrong in ["`a/c.rs`", "`a/b.rs`: `name`", "`a/b.rs`: `rename`, `Name`", "x; `a/b.rs`: `re`"] {
            assert_eq!(check(wrong).len(), 1, "{wrong}");
        }
    }
}
