//! The table of actions, and its guard against the commands of the binary.
//!
//! To mix in a feature, write a function that changes both the cluster and the model, and add a row to [`ACTIONS`].

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use tooling::tree;

use super::world::World;
use super::{
    audit, backups, block, cache, faults, files, locations, outage, placement, rot, servers, stretch, upkeep,
    volumes,
};
use crate::system::interface::commands::subcommands;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Done,
    /// The cluster lacks what the action needs, such as a snapshot to delete. It is tried again later.
    Skipped,
}

pub type Played = anyhow::Result<Outcome>;

pub struct Action {
    pub title: &'static str,
    /// How often a whole history has it. Those that need several metadata servers have histories of their own.
    pub times: usize,
    /// The administrative commands that it runs whenever it is done.
    pub commands: &'static [&'static str],
    pub play: fn(&mut World) -> Played,
}

const fn row(
    title: &'static str,
    times: usize,
    commands: &'static [&'static str],
    play: fn(&mut World) -> Played,
) -> Action {
    Action { title, times, commands, play }
}

pub const ACTIONS: &[Action] = &[
    row("create a file", 6, &[], files::create),
    row("overwrite", 5, &[], files::overwrite),
    row("commit small writes", 4, &[], files::commit),
    row("truncate", 2, &[], files::truncate),
    row("punch a hole", 2, &[], files::punch_hole),
    row("copy", 4, &[], files::copy),
    row("link", 2, &[], files::link),
    row("rename", 3, &[], files::rename),
    row("remove", 4, &[], files::remove),
    row("rename a directory", 1, &[], files::rename_directory),
    row("replace a directory", 1, &[], files::replace_directory),
    row("create a volume", 2, &["volume create"], volumes::create),
    row("resize", 1, &["volume resize", "volume set"], volumes::resize),
    row("take a snapshot", 4, &["snapshot create"], volumes::snapshot),
    row("delete a snapshot", 2, &["snapshot delete"], volumes::delete_snapshot),
    row("roll back", 1, &["snapshot rollback"], volumes::roll_back),
    row("clone", 2, &["volume clone"], volumes::clone),
    row("flatten", 1, &["volume flatten"], volumes::flatten),
    row("delete a volume", 2, &["volume delete"], volumes::delete),
    row("undelete", 1, &["volume undelete"], volumes::undelete),
    row("purge", 1, &["volume purge"], volumes::purge),
    row("set a redundancy", 2, &["policy set"], volumes::set_redundancy),
    row("set a path's redundancy", 3, &["policy set"], volumes::set_path_redundancy),
    row("unset a path's policy", 1, &["policy unset"], volumes::unset_path_policy),
    row("set compression and deduplication", 2, &["policy set"], volumes::set_reduction),
    row("set a tier", 2, &["policy set"], volumes::set_tier),
    row("set a device class", 3, &["policy set"], locations::set_class),
    row("set a path's device class", 2, &["policy set"], locations::set_path_class),
    row("set a spread", 2, &["policy set"], locations::set_spread),
    row("follow the client", 2, &["policy set"], locations::prefer_the_client),
    row("use a strict volume", 1, &["volume create", "node drain"], locations::live_on_one_node),
    row("use a block volume", 1, &["volume create", "snapshot create"], block::live),
    row("warm the read cache", 3, &["policy set", "cache warm"], cache::warm),
    row("drop the read cache", 1, &["cache drop"], cache::drop_everywhere),
    row("keep a volume out of the read cache", 1, &["policy set"], cache::keep_out),
    row("set limits", 2, &["policy set"], cache::set_limits),
    row("change a disk's class", 1, &["disk class"], locations::reclassify),
    row("set a quota", 1, &["quota set"], volumes::set_quota),
    row("set and remove a quota", 1, &["quota set", "quota remove"], volumes::pass_quota),
    row("drain a disk", 1, &["disk drain", "disk undrain"], placement::drain_disk),
    row(
        "interrupt a drain",
        1,
        &["job limit", "job pause", "job resume", "job cancel"],
        placement::interrupt_drain,
    ),
    row("remove a disk", 1, &["disk remove"], placement::remove_disk),
    row("reboot a node", 1, &["node drain", "node undrain"], placement::reboot_node),
    row("reboot the nodes of one-copy volumes", 1, &["node drain", "node undrain"], upkeep::reboot_in_turn),
    row("rename a node", 1, &[], upkeep::rename_node),
    row("lose a disk of a small class", 1, &["disk fail", "volume clone"], upkeep::lose_disk_of_class),
    row("clone into another class", 1, &["volume clone"], upkeep::clone_into_class),
    row("repack", 1, &[], upkeep::repack),
    row("stretch the cluster", 0, &["node stretch"], stretch::turn_on),
    row("shut down a data center", 0, &["node drain", "node undrain"], stretch::shut_down_zone),
    row("remove a node", 1, &["node drain", "node remove"], placement::remove_node),
    row("rebalance", 1, &["node zone", "disk rebalance"], placement::rebalance),
    row("scrub", 1, &["scrub set", "scrub start"], placement::scrub),
    row("add a partition", 1, &["metadata partitions"], placement::add_partition),
    row("move a partition", 0, &["metadata servers"], servers::move_partition),
    row("crash a set", 0, &[], servers::crash_set),
    row("back up the metadata", 3, &["metadata backup"], faults::back_up),
    row("release the backup", 1, &["metadata release"], faults::release_backup),
    row("restore the metadata", 2, &["metadata restore"], faults::restore),
    row("recover the metadata", 1, &["metadata recover"], faults::recover),
    row(
        "back up a volume, and restore it",
        2,
        &["backup target", "backup plan", "backup now", "backup verify", "backup restore", "backup delete"],
        backups::round_trip,
    ),
    row("crash the client", 2, &["session evict"], faults::crash_client),
    row("crash the metadata service", 1, &[], faults::crash_metadata),
    row("crash an agent", 1, &[], faults::crash_agent),
    row("read during an outage", 1, &[], outage::read_during_outage),
    row("corrupt a disk", 1, &[], rot::rot_copies),
    row("corrupt an index", 1, &[], rot::rot_index),
    row("move a corrupt only copy", 1, &["disk drain", "disk undrain"], rot::move_rotten_copy),
    row("move past a passing read error", 1, &["disk drain", "disk undrain"], rot::move_past_read_error),
    row("move past a bad sector", 1, &["disk drain", "disk undrain"], rot::move_past_bad_sector),
    row("destroy disks", 2, &["disk fail"], faults::destroy),
    row("destroy the oldest disk", 1, &["disk fail"], faults::destroy_oldest),
    row("audit", 2, &[], audit::audit),
];

/// The commands that no action runs, with the reasons. A name without a subcommand stands for all of its subcommands.
const EXCLUDED: &[(&str, &[&str])] = &[
    (
        "it starts a server",
        &["up", "agent", "gateway", "csi-driver", "operator", "console", "replicator", "metadata serve"],
    ),
    ("the audit runs it", &["status", "doctor", "fsck", "snapshot list", "policy get"]),
    (
        "it changes nothing",
        &[
            "top",
            "support-bundle",
            "heat",
            "dump",
            "bucket check",
            "bucket show",
            "session show",
            "snapshot show",
            "disk show",
            "node show",
            "lock list",
            "session list",
            "volume list",
            "volume describe",
            "snapshot diff",
            "disk list",
            "node list",
            "node revoked",
            "job list",
            "job show",
            "job wait",
            "policy history",
            "scrub status",
            "quota get",
            "quota list",
            "metadata backups",
            "metadata export",
            "metadata replicas",
            "metadata verify",
            "backup list",
            "backup show",
            "backup ls",
            "backup extract",
            "backup mount",
            "backup restores",
        ],
    ),
    ("it changes who may connect, and no data", &["cert", "token", "node revoke", "node admit"]),
    ("it is another spelling of `node zone` or `job limit`", &["node set", "job set"]),
    ("it needs a replaced key; the stage `policies` tests it", &["key"]),
    ("it changes only when the scrub runs", &["scrub pause", "scrub resume"]),
    ("it acts on a mount, and not on stored data", &["client", "sync", "bench"]),
    ("it needs several metadata replicas; the stage `nodes` tests it", &["metadata remove"]),
    ("it needs a second cluster; the stage `sites` tests it", &["site", "replication", "conflict"]),
    (
        "it changes no volume that can be mounted",
        &["backup create-key", "backup keep", "backup cancel-restore"],
    ),
    ("it repeats `backup restore` for many volumes", &["backup restore-all"]),
    ("it needs a refused bucket; the stage `bucket` tests it", &["bucket take-over", "bucket change-key"]),
    ("it replaces the whole cluster; the stage `bucket` tests it", &["rebuild"]),
    ("it needs Kubernetes; the suite `cluster::migrate` tests it", &["migrate"]),
];

pub fn find(title: &str) -> anyhow::Result<&'static Action> {
    ACTIONS
        .iter()
        .find(|action| action.title == title)
        .with_context(|| format!("there is no action \"{title}\""))
}

/// Requires that each command of the binary is in one of the two tables, and that they name no other.
pub fn guard() -> anyhow::Result<()> {
    let mixed = ACTIONS.iter().flat_map(|action| action.commands);
    let known: BTreeSet<&str> =
        mixed.chain(EXCLUDED.iter().flat_map(|(_, commands)| *commands)).copied().collect();
    let mut found = BTreeSet::new();
    for command in subcommands(&tree::holdfast(), &[])? {
        let inner = match known.contains(command.as_str()) {
            true => Vec::new(),
            false => subcommands(&tree::holdfast(), &[&command])?,
        };
        found.extend(inner.iter().map(|inner| format!("{command} {inner}")));
        found.extend(inner.is_empty().then_some(command));
    }
    let new: Vec<&String> = found.iter().filter(|command| !known.contains(command.as_str())).collect();
    ensure!(
        new.is_empty(),
        "no action runs {new:?}; add a row to ACTIONS in {}, or a reason to EXCLUDED",
        file!()
    );
    let gone: Vec<&&str> = known.iter().filter(|command| !found.contains(**command)).collect();
    ensure!(gone.is_empty(), "{gone:?} are no commands; remove them from {}", file!());
    Ok(())
}
