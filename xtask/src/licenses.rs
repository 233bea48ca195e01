//! The crates in the `holdfast` binary, and the notices that their licenses require beside every copy of it.
//!
//! cargo-about keeps only files that match a known license. It would drop NOTICE files, such as that of `parquet`, which
//! section 4(d) of Apache-2.0 requires: <https://github.com/EmbarkStudios/cargo-about/issues/195>.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use cargo_metadata::{MetadataCommand, Package};
use tooling::image::Architecture;
use tooling::{shell, tree};

/// The name of the file with all notices.
pub const NOTICES: &str = "THIRD-PARTY-LICENSES.txt";

/// How the names of files with licenses and notices begin.
const NAMES: [&str; 5] = ["copying", "copyright", "licen", "notice", "unlicense"];

/// Directories of a crate whose content is not compiled into it.
const UNUSED: [&str; 3] = ["benches", "examples", "tests"];

const HEADING: &str = "\
Holdfast is licensed under Apache-2.0; see the file LICENSE. Its binary contains the Rust standard
library (MIT OR Apache-2.0), definitions from the Container Storage Interface and from Kubernetes
(Apache-2.0), and the crates below. Crates named NAME-sys include the C libraries AWS-LC, jemalloc
and Zstandard. Each text follows the list of the files that contain it.
";

const MIT: &str = "\
Permission is hereby granted, free of charge, to any person obtaining a copy of this software and
associated documentation files (the \"Software\"), to deal in the Software without restriction,
including without limitation the rights to use, copy, modify, merge, publish, distribute, sublicense,
and/or sell copies of the Software, and to permit persons to whom the Software is furnished to do so,
subject to the following conditions:

The above copyright notice and this permission notice shall be included in all copies or substantial
portions of the Software.

THE SOFTWARE IS PROVIDED \"AS IS\", WITHOUT WARRANTY OF ANY KIND, EXPRESS OR IMPLIED, INCLUDING BUT NOT
LIMITED TO THE WARRANTIES OF MERCHANTABILITY, FITNESS FOR A PARTICULAR PURPOSE AND NONINFRINGEMENT. IN
NO EVENT SHALL THE AUTHORS OR COPYRIGHT HOLDERS BE LIABLE FOR ANY CLAIM, DAMAGES OR OTHER LIABILITY,
WHETHER IN AN ACTION OF CONTRACT, TORT OR OTHERWISE, ARISING FROM, OUT OF OR IN CONNECTION WITH THE
SOFTWARE OR THE USE OR OTHER DEALINGS IN THE SOFTWARE.
";

/// A dependency from crates.io.
pub struct Crate {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: String,
    /// Its license as an SPDX expression.
    pub license: String,
    /// Who wrote it, as far as its manifest says.
    authors: String,
    dir: PathBuf,
}

/// The crates from which the binary is built, for any architecture.
pub fn crates() -> anyhow::Result<Vec<Crate>> {
    // `cargo metadata` alone would add what only the features of tests need.
    let mut list = shell::cargo();
    list.args(["tree", "--locked", "--package=holdfast", "--edges=normal", "--prefix=none", "--color=never"]);
    for architecture in [Architecture::Amd64, Architecture::Arm64] {
        list.args(["--target", architecture.target()]);
    }
    // For the kubectl plugin.
    list.args(["--target=aarch64-apple-darwin", "--target=x86_64-apple-darwin"]);
    let list = shell::read(&mut list)?;
    let used: BTreeSet<Vec<&str>> = list.lines().map(|line| line.split(' ').take(2).collect()).collect();
    let metadata =
        MetadataCommand::new().current_dir(tree::root()).exec().context("read the graph of crates")?;
    let is_used = |package: &&Package| {
        let version = format!("v{}", package.version);
        package.source.is_some() && used.contains(&vec![package.name.as_str(), version.as_str()])
    };
    let crates =
        metadata.packages.iter().filter(is_used).map(Crate::of).collect::<anyhow::Result<Vec<_>>>()?;
    ensure!(!crates.is_empty(), "`cargo tree` lists no dependencies");
    Ok(crates)
}

impl Crate {
    fn of(package: &Package) -> anyhow::Result<Crate> {
        let name = package.name.to_string();
        let license =
            package.license.as_ref().with_context(|| format!("the crate {name} names no license"))?;
        let authors = match package.authors.as_slice() {
            [] => format!("the authors of {name}"),
            authors => authors.join(", "),
        };
        Ok(Crate {
            version: package.version.to_string(),
            // Older crates separate alternatives with a slash.
            license: license.split('/').map(str::trim).collect::<Vec<_>>().join(" OR "),
            dir: package.manifest_path.parent().context("a manifest has no directory")?.into(),
            authors,
            name,
        })
    }

    /// Its license files, also those of the code that it bundles: the name and the text of each.
    fn texts(&self) -> anyhow::Result<Vec<(String, String)>> {
        let mut texts = Vec::new();
        for file in license_files(&self.dir)? {
            let text = String::from_utf8_lossy(&fs::read(&file)?).into_owned();
            texts.push((file.strip_prefix(&self.dir)?.display().to_string(), text));
        }
        if texts.is_empty() {
            texts.push(("Cargo.toml".to_owned(), self.standard_text()?));
        }
        Ok(texts)
    }

    /// The text for a crate that was published without its license file.
    fn standard_text(&self) -> anyhow::Result<String> {
        let offers = |id: &str| self.license.split(" OR ").any(|one| one == id);
        if offers("Apache-2.0") {
            Ok("The Apache License 2.0, whose text is in the file LICENSE.".to_owned())
        } else if offers("MIT") {
            Ok(format!("Copyright (c) {}\n\n{MIT}", self.authors))
        } else if offers("0BSD") {
            Ok("The Zero-Clause BSD license, which requires no notice.".to_owned())
        } else {
            bail!(
                "the crate {} has no license file: add the text of {} to {}",
                self.name,
                self.license,
                file!()
            )
        }
    }
}

fn license_files(dir: &Path) -> anyhow::Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().to_lowercase());
        if path.is_dir() {
            if !UNUSED.contains(&name.as_str()) {
                files.extend(license_files(&path)?);
            }
        } else if dir.ends_with("LICENSES") || NAMES.iter().any(|start| name.starts_with(start)) {
            files.insert(path);
        }
    }
    Ok(files)
}

/// The content of [`NOTICES`].
fn notices(crates: &[Crate]) -> anyhow::Result<String> {
    let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for one in crates {
        for (file, text) in one.texts()? {
            let user = format!("{} {} ({}): {file}", one.name, one.version, one.license);
            users.entry(text.replace('\r', "").trim_matches('\n').to_owned()).or_default().push(user);
        }
    }
    let (above, below) = ("=".repeat(100), "-".repeat(100));
    let mut sections: Vec<String> = users
        .iter()
        .map(|(text, users)| format!("\n{above}\n{}\n{below}\n{text}\n", users.join("\n")))
        .collect();
    sections.sort();
    Ok(HEADING.to_owned() + &sections.concat())
}

/// Creates the directory `dir` with the licenses that accompany the binary.
pub fn write(dir: &Path, crates: &[Crate]) -> anyhow::Result<()> {
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    fs::copy(tree::root().join("LICENSE"), dir.join("LICENSE")).context("copy the license")?;
    fs::write(dir.join(NOTICES), notices(crates)?).context("write the licenses of the dependencies")?;
    let toolchain = shell::read(shell::program("rustc").arg("--print=sysroot"))?;
    let of_rust = Path::new(toolchain.trim_end()).join("share/doc/rust/COPYRIGHT-library.html");
    match fs::copy(&of_rust, dir.join("RUST-LIBRARY-LICENSES.html")) {
        Ok(_) => {}
        Err(error) => {
            println!("the notices of Rust's standard library are left out: {}: {error}", of_rust.display())
        }
    }
    Ok(())
}

#[cfg(test)]
impl Crate {
    /// A crate of version 1.0.0+a in `dir`.
    pub fn example(name: &str, license: &str, dir: &Path) -> Crate {
        let (name, license) = (name.to_owned(), license.to_owned());
        Crate { name, version: "1.0.0+a".into(), license, authors: "its authors".into(), dir: dir.into() }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{Crate, notices};

    #[test]
    fn the_licenses_of_bundled_code_are_included_once() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, text) in
            [("LICENSE-MIT", "own text"), ("c/COPYING", "bundled text"), ("tests/LICENSE", "unused")]
        {
            let file = dir.path().join(file);
            fs::create_dir_all(file.parent().expect("a directory")).expect("created");
            fs::write(file, text).expect("written");
        }
        let text = notices(&["a", "b"].map(|name| Crate::example(name, "MIT", dir.path()))).expect("notices");
        assert_eq!(["own text", "bundled text", "unused"].map(|part| text.matches(part).count()), [1, 1, 0]);
        assert!(text.contains("a 1.0.0+a (MIT): c/COPYING\nb 1.0.0+a (MIT): c/COPYING\n"), "{text}");
    }

    #[test]
    fn a_crate_without_a_license_file_needs_a_known_license() {
        let dir = tempfile::tempdir().expect("a directory");
        let text = |license: &str| notices(&[Crate::example("a", license, dir.path())]);
        assert!(text("MIT").expect("notices").contains("Copyright (c) its authors\n\nPermission"));
        assert!(text("MIT AND ISC").is_err());
    }
}
