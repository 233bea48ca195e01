//! What is wrong with the filesystems under this process: they are in memory, slow, or too full for a disk file to grow.

use std::path::Path;

use anyhow::ensure;
use parking_lot::Mutex;
use status::problem::{Code, Problem};

static PROBLEMS: Mutex<Vec<Problem>> = Mutex::new(Vec::new());

/// The current problems, for the status and for the leader.
pub fn problems() -> Vec<Problem> {
    PROBLEMS.lock().clone()
}

/// Replaces the problems that have this code, and logs the new ones.
pub fn report(code: Code, messages: impl IntoIterator<Item = String>) {
    let current: Vec<Problem> = messages.into_iter().map(|message| Problem::new(code, message)).collect();
    let mut known = PROBLEMS.lock();
    for problem in current.iter().filter(|problem| !known.contains(problem)) {
        tracing::warn!("{}", problem.message);
    }
    known.retain(|problem| problem.code != code);
    known.extend(current);
}

/// Adds one problem and logs it, or removes it.
pub fn set(problem: &Problem, exists: bool) {
    let mut known = PROBLEMS.lock();
    if !exists {
        known.retain(|other| other != problem);
    } else if !known.contains(problem) {
        tracing::warn!("{}", problem.message);
        known.push(problem.clone());
    }
}

/// Reports those of the paths that are in memory.
pub fn warn_if_volatile<'a>(paths: impl IntoIterator<Item = &'a Path>) {
    report(Code::VolatileStorage, paths.into_iter().filter(|path| device::is_volatile(path)).map(describe));
}

/// Fails if one of the paths is in memory. That is only for a new installation: in an existing one, a process that a reboot
/// has emptied must be able to get its copies back.
pub fn refuse_volatile<'a>(paths: impl IntoIterator<Item = &'a Path>, is_pod: bool) -> anyhow::Result<()> {
    let advice = match is_pod {
        true => {
            "set the chart values cluster.dataDir and cluster.metadataDir to directories on a disk, or \
                 cluster.allowVolatile=true for a trial"
        }
        false => "choose a path on a disk, or pass --allow-volatile for a trial",
    };
    for path in paths {
        ensure!(!device::is_volatile(path), "{}; {advice}", describe(path));
    }
    Ok(())
}

fn describe(path: &Path) -> String {
    format!("{} is stored in memory, so a reboot erases it", path.display())
}
