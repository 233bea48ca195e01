//! The pages that map the code: ARCHITECTURE.md, and the README of each folder of crates.

use std::path::{Path, PathBuf};

use anyhow::Context;
use tooling::tree;

/// The heading of the table of crates in a README.
pub const CODE_MAP: &str = "Code map";

/// A page that names files.
pub struct Page {
    /// Its path from the root.
    pub path: PathBuf,
    /// Its content.
    pub text: String,
    /// The folder that its paths are relative to, unless they start at the root.
    pub base: PathBuf,
}

/// ARCHITECTURE.md and every README with a code map.
pub fn pages() -> anyhow::Result<Vec<Page>> {
    let mut pages = Vec::new();
    for path in tree::files()? {
        let base = match path.parent() {
            _ if path == Path::new("ARCHITECTURE.md") => PathBuf::from("crates"),
            Some(folder) if path.ends_with("README.md") => folder.to_owned(),
            _ => continue,
        };
        let text = tree::text(&path)?.with_context(|| format!("{} is not text", path.display()))?;
        if !path.ends_with("README.md") || super::markdown::section(&text, CODE_MAP).is_some() {
            pages.push(Page { path, text, base });
        }
    }
    Ok(pages)
}
