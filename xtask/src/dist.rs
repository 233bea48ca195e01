//! `cargo xtask dist`: a release as one archive, to be unpacked into /usr/local or anywhere else.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use tooling::image::{self, tar};
use tooling::{build, shell, tree};

use crate::licenses;

/// Files and folders of the tree, and where they are in the archive. The unit names the program in /usr/local/bin.
const FILES: &[(&str, &str)] = &[
    ("SECURITY.md", "share/doc/holdfast"),
    ("README.md", "share/doc/holdfast"),
    ("CHANGELOG.md", "share/doc/holdfast"),
    ("ARCHITECTURE.md", "share/doc/holdfast"),
    ("CONTRIBUTING.md", "share/doc/holdfast"),
    ("docs", "share/doc/holdfast"),
    ("charts/holdfast/monitoring", "share/doc/holdfast/charts/holdfast"),
    ("docs/holdfast.service", "lib/systemd/system"),
];

/// The options of tar that unpack the archive into a prefix, without changing the directories that are there.
const UNPACK: [&str; 3] = ["--strip-components=1", "--no-overwrite-dir", "--keep-directory-symlink"];

/// Writes the archive of a release build, and says how to install it.
pub fn run() -> anyhow::Result<()> {
    build::release()?;
    let (name, documents) = (name(std::env::consts::ARCH), tempfile::tempdir()?);
    licenses::write(documents.path(), &licenses::crates()?)?;
    let archive = write(&tree::target().join("dist"), &name, &tree::holdfast(), documents.path())?;
    let size = fs::metadata(&archive).context("look at the archive")?.len() >> 20;
    println!("{size} MiB in {}", archive.display());
    println!("install it: tar -xzf {name}.tar.gz -C /usr/local {}", UNPACK.join(" "));
    Ok(())
}

/// The name of the archive for a GNU triplet. It contains the processor's name as `uname -m` prints it.
pub fn name(triplet: &str) -> String {
    format!("holdfast-{}-{}-linux", image::VERSION, triplet.split('-').next().unwrap_or(triplet))
}

/// Writes `NAME.tar.gz` into `folder`, with `program` as `NAME/bin/holdfast` and the files in `documents` beside the manual.
pub fn write(folder: &Path, name: &str, program: &Path, documents: &Path) -> anyhow::Result<PathBuf> {
    let root = folder.join(name);
    if root.exists() {
        fs::remove_dir_all(&root).context("clear what an earlier run left")?;
    }
    let bin = root.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("make {}", bin.display()))?;
    fs::copy(program, bin.join("holdfast")).with_context(|| format!("copy {}", program.display()))?;
    // A binary that was downloaded from a build machine may have lost its mode.
    fs::set_permissions(bin.join("holdfast"), Permissions::from_mode(0o755))?;
    std::os::unix::fs::symlink("holdfast", bin.join("kubectl-holdfast"))
        .context("link the kubectl plugin")?;
    for (file, place) in FILES {
        let place = root.join(place);
        fs::create_dir_all(&place).with_context(|| format!("make {}", place.display()))?;
        shell::read(shell::program("cp").arg("--recursive").arg(file).arg(&place))?;
    }
    let manual = root.join("share/doc/holdfast");
    shell::read(Command::new("cp").arg("--recursive").arg(documents.join(".")).arg(manual))?;
    pack(folder, name, folder)
}

/// Turns the directory `NAME` in `folder` into `NAME.tar.gz` in `output`.
pub fn pack(folder: &Path, name: &str, output: &Path) -> anyhow::Result<PathBuf> {
    let root = folder.join(name);
    shell::read(Command::new("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(&root))?;
    let archive = output.join(format!("{name}.tar"));
    tar(&archive, folder, &[name])?;
    fs::remove_dir_all(&root).context("clear what the archive was made of")?;
    shell::read(Command::new("gzip").args(["--force", "--no-name"]).arg(&archive))?;
    Ok(archive.with_extension("tar.gz"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::{UNPACK, write};
    use tooling::shell;

    #[test]
    fn an_unpacked_archive_has_the_command_and_its_licence() {
        let folder = tempfile::tempdir().expect("a folder");
        let documents = tempfile::tempdir().expect("a folder");
        std::fs::write(documents.path().join("LICENSE"), "").expect("a license");
        let archive = write(folder.path(), "holdfast-1-any", Path::new("/bin/echo"), documents.path())
            .expect("an archive");
        let place = folder.path().join("usr");
        std::fs::create_dir(&place).expect("a place for it");
        std::os::unix::fs::symlink(documents.path(), place.join("lib")).expect("a linked directory");
        let mut unpack = Command::new("tar");
        unpack.arg("-xzf").arg(archive).arg("-C").arg(&place).args(UNPACK);
        shell::read(&mut unpack).expect("unpacked");
        let said = shell::read(Command::new(place.join("bin/holdfast")).arg("it runs")).expect("it starts");
        assert_eq!(said, "it runs\n");
        assert!(place.join("lib").is_symlink());
        for file in [
            "bin/kubectl-holdfast",
            "share/doc/holdfast/LICENSE",
            "share/doc/holdfast/docs/install/one-machine.md",
            "lib/systemd/system/holdfast.service",
        ] {
            assert!(place.join(file).is_file(), "{file} is not there");
        }
    }
}
