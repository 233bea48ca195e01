//! Links between pages: each relative one leads to a file, and to a heading if it names one; each format and design
//! page is listed in its index.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use super::Findings;
use tooling::tree;

/// Folders whose README lists every page beside it.
const INDEXED: &[&str] = &["docs/FORMATS", "docs/design"];

/// Checks every Markdown page of the tree.
pub fn check() -> anyhow::Result<Findings> {
    let files = tree::files()?;
    let pages: Vec<&PathBuf> =
        files.iter().filter(|file| file.extension().is_some_and(|end| end == "md")).collect();
    let mut findings = Findings::new();
    let mut listed = BTreeSet::new();
    for page in &pages {
        let text = tree::text(page)?.unwrap_or_default();
        for (number, link) in links(&text) {
            let (path, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if path.is_empty() { page.to_path_buf() } else { resolve(page, path) };
            let leads_there = match heading {
                "" => tree::root().join(&target).exists(),
                _ => tree::text(&target).is_ok_and(|text| has_heading(&text.unwrap_or_default(), heading)),
            };
            if !leads_there {
                findings.push(format!("{}:{number}: {link} leads nowhere", page.display()));
            }
            if page.file_name().is_some_and(|name| name == "README.md") {
                listed.insert(target);
            }
        }
    }
    for page in pages {
        let indexed = INDEXED.iter().any(|folder| page.parent() == Some(Path::new(folder)));
        if indexed && page.file_name().is_some_and(|name| name != "README.md") && !listed.contains(page) {
            findings.push(format!("{}: the README beside it does not list it", page.display()));
        }
    }
    Ok(findings)
}

/// Targets of the links within the project, each with its line; code blocks are left out.
fn links(text: &str) -> Vec<(usize, &str)> {
    let mut found = Vec::new();
    let mut in_code = false;
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        }
        if in_code {
            continue;
        }
        // What is in backticks has even places between them taken out.
        for plain in line.split('`').step_by(2) {
            let targets = plain.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            found.extend(targets.filter(|link| !link.contains("://")).map(|link| (number, link)));
        }
    }
    found
}

/// Whether a page has the heading that a link calls `name`: in small letters, without signs, with hyphens for blanks.
fn has_heading(page: &str, name: &str) -> bool {
    let called = |heading: &str| -> String {
        let letters = heading.trim().chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        letters.flat_map(char::to_lowercase).map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    page.lines().filter(|line| line.starts_with('#')).any(|line| called(line.trim_start_matches('#')) == name)
}

/// The path from the root that `link` in `page` means.
pub fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut path = PathBuf::new();
    for part in page.parent().unwrap_or(Path::new("")).join(link).components() {
        match part {
            Component::ParentDir => {
                path.pop();
            }
            Component::Normal(name) => path.push(name),
            _ => {}
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::{has_heading, links, resolve};
    use std::path::Path;

    #[test]
    fn links_within_the_project_are_found() {
        let text =
            "see [a](b.md#part) and [web](https://example.com)\n```\n[x](y)\n```\n[c](../d.md), not `[i](j)`";
        assert_eq!(links(text), [(1, "b.md#part"), (5, "../d.md")]);
        assert_eq!(resolve(Path::new("docs/x/README.md"), "../d.md"), Path::new("docs/d.md"));
    }

    #[test]
    fn headings_are_found_as_links_call_them() {
        let page = "# The page\ntext\n## `holdfast up`, for long\n";
        assert!(has_heading(page, "the-page") && has_heading(page, "holdfast-up-for-long"));
        assert!(!has_heading(page, "text") && !has_heading(page, "page"));
    }
}
