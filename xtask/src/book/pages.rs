//! The site's sources: the pages of the manual, and every file to which their links lead, directly or not.
//!
//! With those files in the site, no link needs a checkout or a network.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::{contents, markdown};
use crate::verify::links;

/// The manual's folder in the checkout.
pub const MANUAL: &str = "docs";

/// The manual's index.
pub const INDEX: &str = "docs/README.md";

/// Writes the sources into `output`. `files` are those of the checkout in `root`, and relative to it.
pub fn write(root: &Path, files: &[PathBuf], output: &Path) -> anyhow::Result<()> {
    let mut queue: Vec<PathBuf> = files.iter().filter(|file| file.starts_with(MANUAL)).cloned().collect();
    let (mut seen, mut pages) = (BTreeSet::new(), BTreeMap::new());
    while let Some(file) = queue.pop() {
        if !seen.insert(file.clone()) {
            continue;
        }
        let mut content = read(root, files, &file)?;
        if file.extension().is_some_and(|extension| extension == "md") {
            let text = String::from_utf8(content).with_context(|| format!("read {}", file.display()))?;
            let rewritten = markdown::rewrite(&text, |_, target| {
                queue.push(resolve(&file, target));
                link(&file, target)
            });
            content = rewritten.into_bytes();
            pages.insert(file.clone(), text);
        }
        let copy = output.join(place(&file));
        fs::create_dir_all(copy.parent().unwrap_or(output))?;
        fs::write(&copy, content).with_context(|| format!("write {}", copy.display()))?;
    }
    fs::write(output.join("SUMMARY.md"), contents::summary(&pages)?).context("write the table of contents")
}

/// The content of a file, or the list of a folder's files.
fn read(root: &Path, files: &[PathBuf], path: &Path) -> anyhow::Result<Vec<u8>> {
    if root.join(path).is_dir() {
        let inside = files.iter().filter(|file| file.starts_with(path));
        return Ok(inside.flat_map(|file| format!("{}\n", file.display()).into_bytes()).collect());
    }
    fs::read(root.join(path)).with_context(|| format!("read {}, to which a page links", path.display()))
}

/// Where a file of the checkout is among the site's sources.
pub fn place(file: &Path) -> PathBuf {
    let path = file.strip_prefix(MANUAL).map_or_else(|_| Path::new("source").join(file), Path::to_owned);
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("md") if path.ends_with("README.md") => path.with_file_name("index.md"),
        Some("md" | "png" | "svg") => path,
        // A browser would download the file instead of showing it.
        _ => format!("{}.txt", path.display()).into(),
    }
}

/// The file of the checkout that a link in `page` names.
pub fn resolve(page: &Path, target: &str) -> PathBuf {
    links::resolve(page, target.split_once('#').map_or(target, |(file, _)| file))
}

/// What the target of a link in `page` becomes in the site.
fn link(page: &Path, target: &str) -> String {
    let up = "../".repeat(place(page).components().count() - 1);
    let heading = target.find('#').map_or("", |at| &target[at..]);
    format!("{up}{}{heading}", place(&resolve(page, target)).display())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::link;

    #[test]
    fn links_stay_within_the_site() {
        for (page, target, expected) in [
            ("docs/README.md", "../README.md#status", "source/index.md#status"),
            ("docs/use/a.md", "../design/README.md", "../design/index.md"),
            ("docs/use/a.md", "../../cli/src/main.rs", "../source/cli/src/main.rs.txt"),
            ("e2e/README.md", "../docs/operate/console.png", "../../operate/console.png"),
        ] {
            assert_eq!(link(Path::new(page), target), expected);
        }
    }
}
