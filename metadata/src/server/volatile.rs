//! Directories that a reboot would erase: those of this replica, and those that other processes report.

use daemon::data_dir::{DataDir, SetupState};
use daemon::filesystems;
use status::members::Member;
use status::problem::{Code, Problem};

use super::ServerOptions;

/// Refuses to begin a cluster in memory, and warns in one that exists.
pub fn check(options: &ServerOptions, dir: &DataDir, has_begun: bool) -> anyhow::Result<()> {
    if options.allow_volatile {
        return Ok(());
    }
    if !has_begun && dir.identity().state == SetupState::Creating {
        // A pod's certificates are beside the disk files, whose directory is fixed once the cluster has begun.
        let certs = options.enroll.as_ref().map(|_| options.certs.as_path());
        filesystems::refuse_volatile([dir.path()].into_iter().chain(certs), certs.is_some())?;
    }
    filesystems::warn_if_volatile(options.backups.iter().map(|backups| &*backups.dir).chain([dir.path()]));
    Ok(())
}

/// One warning about all nodes. A silent one counts too, because it may be rebooting.
pub fn of_members(members: &[Member]) -> Option<Problem> {
    let is_volatile = |member: &&Member| {
        let mut problems = member.stats.iter().flat_map(|stats| &stats.filesystem_problems);
        problems.any(|problem| problem.code == Code::VolatileStorage)
    };
    let mut nodes: Vec<&String> = members.iter().filter(is_volatile).map(|member| &member.node).collect();
    nodes.dedup();
    (!nodes.is_empty()).then(|| {
        let nodes = status::text::listed(nodes);
        let message = format!("data or metadata on {nodes} is stored in memory, so a reboot erases it; see docs/install/directories.md");
        Problem::new(Code::VolatileStorage, message)
    })
}
