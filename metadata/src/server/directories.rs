//! Directories that are in memory or full: those of this replica, and those that other processes report.

use daemon::data_dir::{DataDir, SetupState};
use daemon::filesystems;
use status::disk_file;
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

/// One warning of each kind about all nodes. A silent one counts too, because it may be rebooting.
pub fn of_members(members: &[Member]) -> impl Iterator<Item = Problem> + use<> {
    let warning = |code: Code, subject: &str, state: &str| {
        let has_it = |member: &&Member| {
            let mut problems = member.stats.iter().flat_map(|stats| &stats.filesystem_problems);
            problems.any(|problem| problem.code == code)
        };
        let mut nodes: Vec<&String> = members.iter().filter(has_it).map(|member| &member.node).collect();
        nodes.dedup();
        (!nodes.is_empty()).then(|| {
            let nodes = status::text::listed(nodes);
            Problem::new(code, format!("{subject} on {nodes} {state}; see docs/install/directories.md"))
        })
    };
    let volatile =
        warning(Code::VolatileStorage, "data or metadata", "is stored in memory, so a reboot erases it");
    let cramped =
        warning(Code::DiskCannotGrow, "the disk file", "cannot grow, because its filesystem is too full");
    let problems = members.iter().flat_map(|member| {
        let own = member.stats.iter().flat_map(|stats| &stats.filesystem_problems);
        own.map(|problem| (member.node.as_str(), problem))
    });
    let small = disk_file::of_nodes(problems)
        .map(|(nodes, gib)| disk_file::problem(&format!("the disk file on {nodes}"), gib));
    volatile.into_iter().chain(cramped).chain(small)
}
