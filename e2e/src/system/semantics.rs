//! What docs/reference/semantics.md promises to applications, asked of a real mount: one small test for each sentence that no
//! other test guards.

mod beside;
mod data;
mod directories;
mod durable;
mod errors;
mod lists;
mod locks;
mod programs;
mod sparse;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::shell;

pub use self::locks::ALL as LOCKS;
use super::{Run, Tally};
use crate::harness::served::Up;

/// Where a test works.
pub struct Place {
    /// A folder of its own in the mount, which every user may enter and change.
    pub dir: PathBuf,
    /// A folder of its own on another filesystem.
    pub elsewhere: PathBuf,
    /// Full counts.
    pub long: bool,
    /// Where random choices start from.
    pub seed: u64,
}

impl Place {
    /// A path in the folder.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

/// One test: its name, and what it does.
type Behaviour = (&'static str, fn(&Place) -> anyhow::Result<()>);

/// One test of what a `kill -9` leaves: its name, what is done before and what is looked at after.
type Survival = (&'static str, fn(&Place) -> anyhow::Result<()>, fn(&Place) -> anyhow::Result<()>);

const BEHAVIOURS: &[&[Behaviour]] = &[
    beside::ALL,
    data::ALL,
    directories::ALL,
    errors::ALL,
    lists::ALL,
    locks::ALL,
    programs::ALL,
    sparse::ALL,
];

/// The names of all tests.
pub fn names() -> impl Iterator<Item = String> {
    let behaviours = BEHAVIOURS.iter().flat_map(|some| some.iter()).map(|(name, _)| *name);
    behaviours.chain(durable::ALL.iter().map(|(name, _, _)| *name)).map(str::to_owned)
}

/// Runs each test in a folder of its own, in one mount.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("semantics")?;
    let up = Up::in_folder(&scratch, "4GiB");
    let mut served = up.start()?;
    let (long, seed) = (run.long, run.seed);
    for (name, behaviour) in BEHAVIOURS.iter().flat_map(|some| some.iter()) {
        tally.test("semantics", name, || behaviour(&place(&scratch, served.mount(), name, (long, seed))?));
    }
    // One kill for all that is about it.
    let mut begun = Vec::new();
    for (name, before, after) in durable::ALL {
        let place = place(&scratch, served.mount(), name, (long, seed));
        match place.and_then(|place| before(&place).map(|()| place)) {
            Ok(place) => begun.push((name, place, after)),
            Err(error) => tally.fail_named(*name, format!("{error:#}")),
        }
    }
    served.kill()?;
    served = up.start()?;
    for (name, place, after) in begun {
        tally.test("semantics", name, || after(&place));
    }
    served.stop()?;
    up.fsck()?;
    Ok(())
}

fn place(scratch: &Path, mount: &Path, name: &str, (long, seed): (bool, u64)) -> anyhow::Result<Place> {
    let place = Place { dir: mount.join(name), elsewhere: scratch.join("elsewhere").join(name), long, seed };
    for folder in [&place.dir, &place.elsewhere] {
        std::fs::create_dir_all(folder).context("make the folder of a test")?;
        open_to_all(folder, 0o777)?;
    }
    Ok(place)
}

fn open_to_all(path: &Path, mode: u32) -> anyhow::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).context("chmod")
}

/// Runs a shell's line as another user, without supplementary groups; whether it succeeded.
fn as_user(uid: u32, gid: u32, line: &str) -> anyhow::Result<bool> {
    let mut command = Command::new("setpriv");
    command.args([&format!("--reuid={uid}"), &format!("--regid={gid}"), "--clear-groups"]);
    let output = shell::output(command.args(["sh", "-c", line]))?;
    Ok(output.status.success())
}

/// `result` is the error that it should be.
fn refused<T>(what: &str, result: rustix::io::Result<T>, errno: rustix::io::Errno) -> anyhow::Result<()> {
    match result {
        Ok(_) => anyhow::bail!("{what} was done, and should be refused with {errno:?}"),
        Err(error) => {
            ensure!(error == errno, "{what} was refused with {error:?}, and should be with {errno:?}");
            Ok(())
        }
    }
}
