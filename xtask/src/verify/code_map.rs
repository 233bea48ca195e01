//! The code maps in the READMEs list every crate with its layer, and name only files that exist.
//!
//! A row is `| folder | layer | contents, with files in backticks |`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tooling::tree;

use super::maps::{self, CODE_MAP, Page};
use super::{Findings, layers, markdown};

/// Checks each row against the tree, and that no crate is missing.
pub fn check() -> anyhow::Result<Findings> {
    let metadata = layers::metadata()?;
    let packages = metadata.workspace_packages();
    let crates = packages
        .into_iter()
        .map(|package| (layers::folder(package).to_owned(), layers::layer(package).unwrap_or_default()));
    Ok(differences(&maps::pages()?, crates.collect(), |path| tree::root().join(path).exists()))
}

/// `unlisted` has the layer of each crate, by folder.
fn differences(
    pages: &[Page],
    mut unlisted: BTreeMap<PathBuf, &str>,
    exists: impl Fn(&Path) -> bool,
) -> Findings {
    let mut findings = Findings::new();
    for page in pages {
        for (number, line) in markdown::section(&page.text, CODE_MAP).unwrap_or_default() {
            let Some(cells) = markdown::cells(line) else { continue };
            let Some(name) = cells.first().and_then(|cell| markdown::code(cell).next()) else { continue };
            let place = format!("{}:{number}", page.path.display());
            let folders = [page.base.join(name), PathBuf::from(name)];
            let Some((folder, layer)) = folders.iter().find_map(|folder| unlisted.remove_entry(folder))
            else {
                findings.push(format!("{place}: there is no crate in {name}, or it is listed twice"));
                continue;
            };
            if cells.get(1) != Some(&layer) {
                findings.push(format!("{place}: {name} is of layer {layer}"));
            }
            let words = cells.iter().skip(2).flat_map(|cell| markdown::code(cell));
            for file in words.filter(|word| word.ends_with(".rs")) {
                if !exists(&folder.join("src").join(file)) && !exists(&folder.join(file)) {
                    findings.push(format!("{place}: {name} has no {file}"));
                }
            }
        }
    }
    findings
        .extend(unlisted.keys().map(|folder| format!("no README has {} in its code map", folder.display())));
    findings
}

#[cfg(test)]
mod tests {
    use super::{Page, differences};
    use std::collections::BTreeMap;
    use std::path::Path;

    #[test]
    fn map_and_tree_have_to_agree() {
        let crates = BTreeMap::from([("cli".into(), "cli"), ("crates/base/a".into(), "pure")]);
        let check = |rows: &str| {
            let text = format!("## Code map\n| crate | layer | contents |\n|---|---|---|\n{rows}");
            let page = Page { path: "crates/base/README.md".into(), text, base: "crates/base".into() };
            differences(&[page], crates.clone(), |path| path == Path::new("crates/base/a/src/x.rs"))
        };
        let right = "| `cli` | cli | the program |\n| `a` | pure | `x.rs` counts |\n";
        assert!(check(right).is_empty());
        assert_eq!(check("| `cli` | cli | - |\n").len(), 1, "one is missing");
        assert_eq!(check(&format!("{right}| `b` | pure | - |\n")).len(), 1, "one is too many");
        assert_eq!(check(&right.replace("x.rs", "y.rs")).len(), 1, "a file that is gone");
        assert_eq!(check(&right.replace("| pure", "| io")).len(), 1, "another layer");
    }
}
