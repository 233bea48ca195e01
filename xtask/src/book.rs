//! `cargo xtask book`: the manual as a static site with search, built by mdBook. It works without a server.
//!
//! | module | has |
//! |---|---|
//! | `contents` | the table of contents, derived from the manual's index |
//! | `pages` | the site's sources: the manual, and all files that it links to |
//! | `markdown` | finding and replacing the links of a page |

mod contents;
mod markdown;
mod pages;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::Context;
use tooling::image::VERSION;
use tooling::{conda, setup, shell, tree};

/// mdBook's settings. Its default preprocessors and its extensions of Markdown would change pages that are written
/// for GitHub, such as `--flag` into a dash.
const SETTINGS: &str = r#"[book]
title = "Holdfast {version}"
language = "en"

[build]
create-missing = false
use-default-preprocessors = false

[output.html]
smart-punctuation = false
definition-lists = false
no-section-label = true
input-404 = ""
print.enable = false
fold.enable = true
playground.runnable = false
"#;

/// Writes the site to `target/book`.
pub fn run() -> anyhow::Result<()> {
    let site = tree::target().join("book");
    write(&site)?;
    println!("open {}", site.join("index.html").display());
    Ok(())
}

/// Writes the site into the directory `site`, and removes what that held.
pub fn write(site: &Path) -> anyhow::Result<()> {
    let work = tempfile::tempdir()?;
    pages::write(tree::root(), &tree::files()?, &work.path().join("src"))?;
    fs::write(work.path().join("book.toml"), SETTINGS.replace("{version}", VERSION))?;

    let path = env::join_paths(search_path()?)?;
    // This adds the scripts that render the drawings, and enters them into the settings.
    shell::read(Command::new("mdbook-mermaid").env("PATH", &path).arg("install").arg(work.path()))?;
    // One of them redraws when the theme changes, but looks for the theme buttons by their IDs from before mdBook 0.5.
    let script = work.path().join("mermaid-init.js");
    let text = fs::read_to_string(&script).context("read the script of mdbook-mermaid")?;
    fs::write(&script, text.replace("getElementById(", "getElementById('mdbook-theme-' + "))?;
    let mut build = Command::new("mdbook");
    build.env("PATH", &path).arg("build").arg(work.path());
    shell::read(build.arg("--dest-dir").arg(std::path::absolute(site)?)).map(drop)
}

/// The directories in which to find mdBook and its preprocessor, with the pinned versions first.
fn search_path() -> anyhow::Result<Vec<PathBuf>> {
    let pinned = conda::mdbook()?;
    if pinned.is_none() {
        setup::require("mdbook")
            .and_then(|()| setup::require("mdbook-mermaid"))
            .context("cannot build the manual: install micromamba, or mdBook 0.5 and mdbook-mermaid")?;
    }
    Ok(pinned.into_iter().chain(env::split_paths(&env::var_os("PATH").unwrap_or_default())).collect())
}

#[cfg(test)]
mod tests {
    use tooling::tree;

    #[test]
    fn the_index_leads_to_every_page_of_the_manual() -> anyhow::Result<()> {
        super::pages::write(tree::root(), &tree::files()?, tempfile::tempdir()?.path())
    }
}
