//! Debian packages of any architecture, unpacked into a directory from which an image takes its shell and libraries.
//! Nothing in them is run, so no emulator is needed.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use super::architecture::Architecture;
use super::debian::{Apt, Package};
use super::rdma;
use crate::shell;

/// The packages with the shell, the libraries and the texts of common licenses.
const PACKAGES: [&str; 4] = ["base-files", "busybox-static", "libc6", "libgcc-s1"];

/// Debian's copyright files refer to the texts in this directory.
const LICENSES: &str = "/usr/share/common-licenses";

/// Where vulnerability scanners look for the packages of an image that has no dpkg.
const STATUS: &str = "var/lib/dpkg/status.d";

/// A temporary directory with unpacked packages.
pub struct Sysroot {
    architecture: Architecture,
    dir: PathBuf,
    /// The `.deb` from which each unpacked file came.
    origins: HashMap<PathBuf, PathBuf>,
    /// The `.deb` files of everything that [`Sysroot::find`] has returned.
    used: RefCell<BTreeSet<PathBuf>>,
}

impl Sysroot {
    /// Downloads the packages that every image needs, `more`, and their dependencies into the new directory `dir`.
    pub fn download(architecture: Architecture, dir: &Path, more: &[&str]) -> anyhow::Result<Sysroot> {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let dir = fs::canonicalize(dir)?;
        let mut sysroot = Sysroot { architecture, dir, origins: HashMap::new(), used: RefCell::default() };
        let wanted = [&PACKAGES[..], &rdma::PACKAGES, more].concat();
        let files = Apt::download(&sysroot.dir, architecture, &wanted).with_context(|| {
            let (wanted, name) = (wanted.join(", "), architecture.name());
            format!("cannot download {wanted} for {name}; build on Debian, or with Docker")
        })?;
        let root = sysroot.dir.join("root");
        for file in files {
            let names = shell::read(Command::new("dpkg-deb").arg("--vextract").arg(&file).arg(&root))?;
            let paths = names.lines().map(|name| root.join(name.trim_start_matches("./")));
            sysroot.origins.extend(paths.map(|path| (path, file.clone())));
        }
        Ok(sysroot)
    }

    /// The architecture of the packages.
    pub fn architecture(&self) -> Architecture {
        self.architecture
    }

    /// Finds a file by its path below `/` or `/usr`, and notes that its package is in use.
    pub fn find(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let file = self.locate(path)?;
        self.used.borrow_mut().insert(self.origins[&file].clone());
        Ok(file)
    }

    fn locate(&self, path: &Path) -> anyhow::Result<PathBuf> {
        let relative = path.strip_prefix("/").unwrap_or(path);
        let places = ["root", "root/usr"].map(|prefix| self.dir.join(prefix).join(relative));
        // An absolute link leads to a file of this machine, which has no origin.
        let mut files = places.iter().filter_map(|place| fs::canonicalize(place).ok());
        let found = files.find(|file| self.origins.contains_key(file));
        found.with_context(|| format!("the image needs {}, which no downloaded package has", path.display()))
    }

    /// Copies a file to the same path in the image's directory `root`, with the libraries that it needs.
    pub fn copy(&self, path: &Path, root: &Path) -> anyhow::Result<()> {
        let file = self.find(path)?;
        let place = root.join(path.strip_prefix("/")?);
        put(&file, &place)?;
        if fs::read(&place)?.starts_with(b"\x7fELF") {
            self.copy_libraries(&place, root)?;
        }
        Ok(())
    }

    /// Copies rdma-core and the libraries that it needs into the image's directory `root`.
    pub fn copy_rdma(&self, root: &Path) -> anyhow::Result<()> {
        let files = rdma::files(&self.dir.join("root"), self.architecture.triplet());
        ensure!(!files.is_empty(), "the downloaded packages lack files of rdma-core");
        files.iter().try_for_each(|file| self.copy(file, root))
    }

    /// Copies the dynamic loader and all libraries that `program` needs into the image's directory `root`.
    pub fn copy_libraries(&self, program: &Path, root: &Path) -> anyhow::Result<()> {
        let standard = Path::new("/lib").join(self.architecture.triplet());
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--wide", "--program-headers", "--dynamic"]).arg(program);
        let headers = shell::read(&mut readelf)?;
        for loader in values(&headers, "program interpreter: ") {
            let file = self.find(&standard.join(loader.rsplit('/').next().unwrap_or(loader)))?;
            put(&file, &root.join(loader.trim_start_matches('/')))?;
        }
        let private = values(&headers, "Library runpath: [").flat_map(|path| path.split(':'));
        let private: Vec<&Path> = private.map(Path::new).collect();
        for name in values(&headers, "Shared library: [") {
            let found = private.iter().map(|dir| dir.join(name)).find(|path| self.locate(path).is_ok());
            let library = found.unwrap_or_else(|| standard.join(name));
            if !root.join(library.strip_prefix("/")?).exists() {
                self.copy(&library, root)?;
            }
        }
        Ok(())
    }

    /// The packages from which files have been taken so far.
    pub fn packages(&self) -> anyhow::Result<Vec<Package>> {
        self.used.borrow().iter().map(|file| Package::read(file)).collect()
    }

    /// Copies the license and the description of each of these packages into the image's directory `root`.
    pub fn copy_licenses(&self, root: &Path) -> anyhow::Result<()> {
        self.copy(Path::new("/usr/lib/os-release"), root)?;
        put(&root.join("usr/lib/os-release"), &root.join("etc/os-release"))?;
        for text in fs::read_dir(self.locate(Path::new(LICENSES))?)? {
            self.copy(&Path::new(LICENSES).join(text?.file_name()), root)?;
        }
        fs::create_dir_all(root.join(STATUS))?;
        for package in self.packages()? {
            let copyright = Path::new("usr/share/doc").join(&package.name).join("copyright");
            put(&self.locate(&copyright)?, &root.join(&copyright))?;
            fs::write(root.join(STATUS).join(&package.name), &package.control)?;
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

fn put(file: &Path, place: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(place.parent().context("a file has no directory")?)?;
    fs::copy(file, place).map(drop).with_context(|| format!("copy {}", file.display()))
}

/// What stands between `label` and the closing bracket in each line of the output of `readelf`.
fn values<'a>(readelf: &'a str, label: &'a str) -> impl Iterator<Item = &'a str> {
    readelf.lines().filter_map(move |line| line.split_once(label)?.1.strip_suffix(']'))
}

#[cfg(test)]
mod tests {
    use super::values;

    #[test]
    fn readelf_names_the_loader_and_the_libraries() {
        let readelf = "      [Requesting program interpreter: /lib/ld-linux-aarch64.so.1]\n \
            0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]\n \
            0x000000000000000e (SONAME)             Library soname: [libm.so.6]\n";
        let found = |label: &'static str| values(readelf, label).collect::<Vec<_>>();
        assert_eq!(found("program interpreter: "), ["/lib/ld-linux-aarch64.so.1"]);
        assert_eq!(found("Shared library: ["), ["libc.so.6"]);
    }
}
