//! The site's table of contents, in the form of mdBook's `SUMMARY.md`.
//!
//! Each section of the manual's index is a part, and each page that it links to is a chapter. The README of a folder
//! of the manual lists that folder's pages, which become its subchapters.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use super::markdown;
use super::pages::{INDEX, MANUAL, place, resolve};

/// Lists all `pages`, given as their texts by their paths in the checkout. Fails if the index misses one of the manual.
pub fn summary(pages: &BTreeMap<PathBuf, String>) -> anyhow::Result<String> {
    let index = Path::new(INDEX);
    let mut unlisted: BTreeSet<&PathBuf> = pages.keys().filter(|page| *page != index).collect();
    let mut summary = entry("", "Contents", index);
    for line in pages.get(index).context("the manual has no index")?.lines() {
        if let Some(part) = line.strip_prefix("## ") {
            summary.push_str(&format!("\n# {part}\n\n"));
        }
        for (text, target) in markdown::links(line) {
            let Some(page) = unlisted.take(&resolve(index, &target)) else { continue };
            summary.push_str(&entry("", &text, page));
            if !(page.starts_with(MANUAL) && page.ends_with("README.md")) {
                continue;
            }
            for (_, target) in markdown::links(&pages[page]) {
                let child = resolve(page, &target);
                if child.parent() == page.parent() && unlisted.remove(&child) {
                    summary.push_str(&entry("  ", title(&pages[&child]), &child));
                }
            }
        }
    }
    summary.push_str("\n# Source tree\n\n");
    for page in unlisted {
        if page.starts_with(MANUAL) {
            bail!("{} is not in the table of contents: link to it in {INDEX}", page.display());
        }
        summary.push_str(&entry("", title(&pages[page]), page));
    }
    Ok(summary)
}

fn entry(indent: &str, title: &str, page: &Path) -> String {
    let mut letters = title.chars();
    let first = letters.next().unwrap_or_default().to_uppercase();
    format!("{indent}- [{first}{}]({})\n", letters.as_str(), place(page).display())
}

fn title(page: &str) -> &str {
    page.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or("Untitled")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use super::summary;

    #[test]
    fn the_index_gives_the_order_and_must_be_complete() {
        let mut pages = BTreeMap::<PathBuf, String>::new();
        for (page, text) in [
            ("docs/README.md", "## Use\n[b](b.md#c), [again](b.md), [Design](design/README.md)"),
            ("docs/b.md", ""),
            ("docs/design/README.md", "[a](a.md)"),
            ("docs/design/a.md", "# Leases"),
            ("e2e/README.md", "# Tests"),
        ] {
            pages.insert(page.into(), text.into());
        }
        assert_eq!(
            summary(&pages).expect("a complete index"),
            "- [Contents](index.md)\n\n# Use\n\n- [B](b.md)\n- [Design](design/index.md)\n  \
             - [Leases](design/a.md)\n\n# Source tree\n\n- [Tests](source/e2e/index.md)\n"
        );
        pages.insert("docs/design/new.md".into(), String::new());
        assert!(summary(&pages).is_err());
    }
}
