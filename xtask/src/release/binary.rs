//! The binaries of a release, and what they must fulfill.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::image::{self, Architecture, VERSION};
use tooling::shell;

/// The manual promises that the archives run with glibc 2.34, which RHEL 9 has.
const GLIBC_MINOR_MAX: u32 = 34;

/// The binary of one architecture.
pub struct Binary {
    /// Where it runs.
    pub architecture: Architecture,
    /// The file, with the names of functions for backtraces.
    pub file: PathBuf,
    /// A copy without them, named `holdfast`.
    pub stripped: PathBuf,
}

/// Checks the programs, and strips them into `work`. The result has amd64 first.
pub fn prepare(programs: &[PathBuf], work: &Path) -> anyhow::Result<Vec<Binary>> {
    let mut binaries = Vec::new();
    for program in programs {
        let file = fs::canonicalize(program)?;
        let architecture = check(&file).with_context(|| format!("cannot release {}", program.display()))?;
        let (name, dir) = (architecture.name(), work.join(architecture.name()));
        ensure!(!dir.exists(), "two binaries are for {name}: give one for each architecture");
        fs::create_dir(&dir)?;
        let stripped = dir.join("holdfast");
        image::strip(&file, &stripped)?;
        fs::set_permissions(&stripped, Permissions::from_mode(0o755))?;
        binaries.push(Binary { architecture, file, stripped });
    }
    binaries.sort_by_key(|binary| binary.architecture.name());
    Ok(binaries)
}

/// Checks the version of a program for Linux, and the glibc that it needs.
pub fn check(file: &Path) -> anyhow::Result<Architecture> {
    let versions = shell::read(Command::new("readelf").args(["--wide", "--version-info"]).arg(file))?;
    let minor = glibc_minor(&versions);
    ensure!(
        minor <= GLIBC_MINOR_MAX,
        "it needs glibc 2.{minor}, but a release must run with 2.{GLIBC_MINOR_MAX}: build it on Debian 12"
    );
    if let Some(architecture) = Architecture::foreign(file) {
        return Ok(architecture);
    }
    check_version(file)?;
    let mut known = [Architecture::Amd64, Architecture::Arm64].into_iter();
    known.find(|one| one.is_native()).context("a release is for amd64 and arm64 only")
}

/// Checks that a program for this machine has the version of the checkout.
pub fn check_version(file: &Path) -> anyhow::Result<()> {
    let printed = shell::read(Command::new(file).arg("--version"))?;
    let printed = printed.lines().next().unwrap_or_default();
    ensure!(
        printed == format!("holdfast {VERSION}"),
        "it reports `{printed}`, but this checkout is holdfast {VERSION}: build it from this checkout"
    );
    Ok(())
}

/// The highest N of the symbol versions `GLIBC_2.N` in the output of `readelf`.
fn glibc_minor(readelf: &str) -> u32 {
    let number = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok();
    readelf.split("GLIBC_2.").skip(1).filter_map(number).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{check, glibc_minor};

    #[test]
    fn the_newest_symbol_decides_which_glibc_is_needed() {
        assert_eq!(
            glibc_minor("Name: GLIBC_2.9 Flags\n 3 (GLIBC_2.39) Name: GLIBC_2.2.5 Name: GCC_4.2.0"),
            39
        );
    }

    #[test]
    fn another_program_is_refused() {
        assert!(check(Path::new("/bin/true")).is_err());
    }
}
