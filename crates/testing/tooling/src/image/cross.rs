//! The parts of an image for another architecture: the cross-compiled binary, and Debian's busybox and libraries.
//! Nothing of that architecture is run, so no emulator is needed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::architecture::Architecture;
use super::rdma;
use crate::{shell, tree};

/// The Debian packages that contain the shell and the libraries.
const PACKAGES: [&str; 3] = ["busybox-static", "libc6", "libgcc-s1"];

/// Checks that the cross compiler and Rust's standard library are installed.
pub fn check_toolchain(architecture: Architecture) -> anyhow::Result<()> {
    let (name, target) = (architecture.name(), architecture.target());
    ensure!(
        shell::output(Command::new(compiler(architecture)).arg("--version")).is_ok(),
        "cannot build for {name} without a cross compiler: run `apt-get install crossbuild-essential-{name}`"
    );
    let library = shell::read(shell::program("rustc").args(["--print=target-libdir", "--target", target]))?;
    ensure!(
        Path::new(library.trim_end()).is_dir(),
        "cannot build for {name} without its Rust standard library: run `rustup target add {target}`"
    );
    Ok(())
}

/// Cross-compiles the release binary and returns its path.
pub fn build(architecture: Architecture) -> anyhow::Result<PathBuf> {
    let target = architecture.target();
    let binary = tree::target().join(target).join("release/holdfast");
    println!("== building {}", binary.display());
    let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
    let build = ["build", "--release", "--quiet", "--package", "holdfast", "--target", target];
    shell::run(shell::cargo().args(build).env(linker, compiler(architecture)))?;
    Ok(binary)
}

fn compiler(architecture: Architecture) -> String {
    format!("{}-gcc", architecture.triplet())
}

/// A temporary directory with the unpacked [`PACKAGES`] of another architecture.
pub struct Sysroot {
    architecture: Architecture,
    dir: PathBuf,
}

impl Sysroot {
    /// Downloads the packages from this machine's apt sources into the new directory `dir`. It installs nothing and
    /// leaves apt's own state alone.
    pub fn download(architecture: Architecture, dir: PathBuf) -> anyhow::Result<Sysroot> {
        let sysroot = Sysroot { architecture, dir: std::path::absolute(dir)? };
        let (name, dir) = (architecture.name(), &sysroot.dir);
        fs::create_dir_all(dir.join("lists/partial"))?;
        let options = [
            format!("APT::Architecture={name}"),
            format!("APT::Architectures={name}"),
            format!("Dir::State::Lists={}/lists", dir.display()),
            format!("Dir::Cache={}", dir.display()),
            "Dir::State::status=/dev/null".to_owned(),
        ];
        let apt = |arguments: &[&str]| {
            let options = options.iter().flat_map(|option| ["--option", option]);
            shell::read(Command::new("apt-get").current_dir(dir).args(options).args(arguments))
        };
        apt(&["update"]).and_then(|_| apt(&[&["download"][..], &PACKAGES].concat())).with_context(|| {
            format!("cannot download {} for {name}; build on Debian, or with Docker", PACKAGES.join(", "))
        })?;
        for package in rdma::PACKAGES {
            // No release has all of these names. `copy_rdma` reports it if one that is needed is missing.
            let _ = apt(&["download", package]);
        }
        for entry in fs::read_dir(dir)? {
            let file = entry?.path();
            if file.extension().is_some_and(|extension| extension == "deb") {
                shell::read(Command::new("dpkg-deb").arg("--extract").arg(file).arg(dir.join("root")))?;
            }
        }
        Ok(sysroot)
    }

    /// Finds a file by its path below `/` or `/usr`.
    pub fn find(&self, path: &str) -> anyhow::Result<PathBuf> {
        let places =
            ["root", "root/usr"].map(|prefix| self.dir.join(prefix).join(path.trim_start_matches('/')));
        let found = places.into_iter().find(|place| place.is_file());
        found.with_context(|| format!("the image needs {path}, which is not in {}", PACKAGES.join(", ")))
    }

    /// Copies rdma-core and the libraries that it needs into the image's directory `root`.
    pub fn copy_rdma(&self, root: &Path) -> anyhow::Result<()> {
        let files = rdma::files(&self.dir.join("root"), self.architecture.triplet());
        if files.is_empty() {
            println!(
                "the image for {} will use only TCP: cannot download rdma-core",
                self.architecture.name()
            );
        }
        for file in files {
            let place = root.join(file.strip_prefix("/")?);
            fs::create_dir_all(place.parent().context("a file has no directory")?)?;
            fs::copy(self.find(&file.to_string_lossy())?, &place)?;
            if file.starts_with("/usr/lib") {
                self.copy_libraries(&place, root)?;
            }
        }
        Ok(())
    }

    /// Copies the dynamic loader and all libraries that `program` needs into the image's directory `root`.
    pub fn copy_libraries(&self, program: &Path, root: &Path) -> anyhow::Result<()> {
        let directory = Path::new("lib").join(self.architecture.triplet());
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--wide", "--program-headers", "--dynamic"]).arg(program);
        for needed in dependencies(&shell::read(&mut readelf)?) {
            let library = directory.join(needed.rsplit('/').next().unwrap_or(needed));
            let place = root.join(needed.strip_prefix('/').map_or(library.as_path(), Path::new));
            if !place.exists() {
                fs::create_dir_all(place.parent().context("a library has no directory")?)?;
                fs::copy(self.find(&library.to_string_lossy())?, &place)?;
                self.copy_libraries(&place, root)?;
            }
        }
        Ok(())
    }
}

impl Drop for Sysroot {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

/// The path of the dynamic loader and the names of the libraries, from the output of `readelf`.
fn dependencies(readelf: &str) -> impl Iterator<Item = &str> {
    readelf.lines().filter_map(|line| {
        let found = line.split_once("program interpreter: ").or_else(|| line.split_once("Shared library: ["));
        found?.1.strip_suffix(']')
    })
}

#[cfg(test)]
mod tests {
    use super::dependencies;

    #[test]
    fn readelf_names_the_loader_and_the_libraries() {
        let readelf = "      [Requesting program interpreter: /lib/ld-linux-aarch64.so.1]\n \
            0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]\n \
            0x000000000000000e (SONAME)             Library soname: [libm.so.6]\n";
        assert_eq!(dependencies(readelf).collect::<Vec<_>>(), ["/lib/ld-linux-aarch64.so.1", "libc.so.6"]);
    }
}
