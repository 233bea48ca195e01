//! Names that real kernels cache under leases, while other nodes remove them.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context, ensure};

use super::{CACHED, Run, STRICT};
use crate::harness::cluster::Lab;
use crate::system::coherence::each;

const DIRECTORIES: usize = 4;
const FILES: usize = 24;
const THREADS: usize = 3;

/// Two nodes list a directory, and remove different files in it with several threads each. Every removal holds the lock that the
/// other node's removals need for the expiry of their names.
pub(super) fn cleaners(_: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    for number in 0..DIRECTORIES {
        let dirs = [STRICT, CACHED].map(|client| lab.mount(client).join(format!("cleaners-{number}")));
        fs::create_dir(&dirs[0]).context("create a directory")?;
        for file in 0..FILES {
            File::create_new(dirs[0].join(file.to_string())).context("create a file")?;
        }
        // The second listing finds the leases of the first.
        for dir in dirs.iter().chain(&dirs) {
            ensure!(list(dir)? == FILES, "{} lacks files", dir.display());
        }
        each(0..2 * THREADS, |thread| {
            let [here, there] = [&dirs[thread % 2], &dirs[1 - thread % 2]];
            for name in (thread..FILES).step_by(2 * THREADS).map(|file| file.to_string()) {
                fs::remove_file(here.join(&name)).with_context(|| format!("remove {name}"))?;
                let is_left = there.join(&name).try_exists().with_context(|| format!("examine {name}"))?;
                ensure!(!is_left, "{name} is still in {} after its removal", there.display());
            }
            Ok(())
        })?;
        fs::remove_dir(&dirs[1]).context("remove the directory")?;
        ensure!(!dirs[0].try_exists()?, "{} is still there after its removal", dirs[0].display());
    }
    Ok(())
}

/// Examines all files of a directory, and returns their number.
fn list(dir: &Path) -> anyhow::Result<usize> {
    fs::read_dir(dir)?.try_fold(0, |count, entry| Ok(entry?.metadata().map(|_| count + 1)?))
}
