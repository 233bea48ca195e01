//! `cargo xtask dist`: a release as one archive, to be unpacked into /usr/local or anywhere else.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use tooling::image::{self, tar};
use tooling::{build, shell, tree};

/// Files and folders of the tree, and where they are in the archive. The unit names the program in /usr/local/bin.
const FILES: &[(&str, &str)] = &[
    ("LICENSE", "share/doc/holdfast"),
    ("README.md", "share/doc/holdfast"),
    ("CHANGELOG.md", "share/doc/holdfast"),
    ("docs", "share/doc/holdfast"),
    ("docs/holdfast.service", "lib/systemd/system"),
];

/// Writes the archive of a release build, and says how to install it.
pub fn run() -> anyhow::Result<()> {
    build::release()?;
    let name = format!("holdfast-{}-{}-linux", image::VERSION, std::env::consts::ARCH);
    let archive = write(&tree::target().join("dist"), &name, &tree::holdfast())?;
    let size = fs::metadata(&archive).context("look at the archive")?.len() >> 20;
    println!("{size} MiB in {}", archive.display());
    println!("install it: tar -xzf {name}.tar.gz -C /usr/local --strip-components 1");
    Ok(())
}

/// Writes `NAME.tar.gz` into `folder`, with `program` as `NAME/bin/holdfast`.
fn write(folder: &Path, name: &str, program: &Path) -> anyhow::Result<PathBuf> {
    let root = folder.join(name);
    if root.exists() {
        fs::remove_dir_all(&root).context("clear what an earlier run left")?;
    }
    let bin = root.join("bin");
    fs::create_dir_all(&bin).with_context(|| format!("make {}", bin.display()))?;
    fs::copy(program, bin.join("holdfast")).with_context(|| format!("copy {}", program.display()))?;
    std::os::unix::fs::symlink("holdfast", bin.join("kubectl-holdfast"))
        .context("link the kubectl plugin")?;
    for (file, place) in FILES {
        let place = root.join(place);
        fs::create_dir_all(&place).with_context(|| format!("make {}", place.display()))?;
        shell::read(shell::program("cp").arg("--recursive").arg(file).arg(&place))?;
    }
    shell::read(Command::new("chmod").args(["--recursive", "u=rwX,go=rX"]).arg(&root))?;
    let archive = folder.join(format!("{name}.tar"));
    tar(&archive, folder, &[name])?;
    fs::remove_dir_all(&root).context("clear what the archive was made of")?;
    shell::read(Command::new("gzip").args(["--force", "--no-name"]).arg(&archive))?;
    Ok(archive.with_extension("tar.gz"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::process::Command;

    use super::write;
    use tooling::shell;

    #[test]
    fn an_unpacked_archive_has_the_command_and_its_licence() {
        let folder = tempfile::tempdir().expect("a folder");
        let archive = write(folder.path(), "holdfast-1-any", Path::new("/bin/echo")).expect("an archive");
        let place = folder.path().join("usr");
        std::fs::create_dir(&place).expect("a place for it");
        let mut unpack = Command::new("tar");
        unpack.arg("-xzf").arg(archive).arg("-C").arg(&place).args(["--strip-components", "1"]);
        shell::read(&mut unpack).expect("unpacked");
        let said = shell::read(Command::new(place.join("bin/holdfast")).arg("it runs")).expect("it starts");
        assert_eq!(said, "it runs\n");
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
