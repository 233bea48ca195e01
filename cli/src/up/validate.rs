//! Validates the arguments of `up` before anything is changed.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use daemon::data_dir::{DataDir, Found, SetupState, inspect};
use daemon::startup::bind_metrics;
use fuse_mount::{Features, SyncMethod};
use node_agent::plan::{DiskOptions, DiskPlan, capacity_is_of_files, full_paths, known_disks, new_disks};

use crate::args::platform::allows_volatile;
use crate::args::{MountArg, UpArgs};

/// Everything that `up` needs to know.
#[derive(Debug)]
pub struct Plan {
    /// The data directory.
    pub data: PathBuf,
    /// Locked already if it is whole.
    pub dir: Option<DataDir>,
    /// The mounts.
    pub mounts: Vec<holder::Plan>,
    /// What data goes to.
    pub disks: Disks,
    /// The socket for metrics, bound already.
    pub metrics: Option<TcpListener>,
}

/// The disks of a start.
#[derive(Debug)]
pub struct Disks {
    /// How many copies of each file's data there are.
    pub copies: u8,
    /// In the order of the command line. For a whole data directory: those of its identity, and new ones.
    pub plans: Vec<DiskPlan>,
    /// Which of them the command line names.
    pub named: Vec<PathBuf>,
}

/// Checks the arguments against what is there. Changes nothing but detaching a dead mount of ours.
pub fn plan(args: &UpArgs) -> anyhow::Result<Plan> {
    // The name of the node is known only once the engine has its certificate. Any name shows whether the flags agree.
    args.new_volumes(args.redundancy, args.is_client().then_some("node"))?;
    let found = inspect(&args.data)?;
    let dir = match &found {
        Found::Ours(_) => Some(DataDir::open(&args.data)?),
        Found::Blank => None,
    };
    // Whether a volume is read-only is not known yet.
    let features = Features { is_shared: args.shared, passthrough: args.file_cache_bytes() > 0 };
    let mounts = mounts(&args.mounts, &args.data, features, args.protects_mount_points())?;
    args.reads.read_cache_dir.as_deref().map_or(Ok(()), |cache| not_in_a_mount(cache, &mounts))?;
    let disks = disks(args, dir.as_ref())?;
    let is_new = dir.as_ref().is_none_or(|dir| dir.identity().state == SetupState::Creating);
    // A client of a cluster stores no data.
    if !args.is_client() && !allows_volatile(args.allow_volatile)? && is_new {
        let paths = [&args.data].into_iter().chain(&args.disks);
        daemon::filesystems::refuse_volatile(paths.map(PathBuf::as_path), false)?;
    }
    let metrics = args.metrics_address().map(bind_metrics).transpose()?;
    Ok(Plan { data: args.data.clone(), dir, mounts, disks, metrics })
}

/// Plans the mounts. Each needs a separate directory on which nothing is mounted. A volume is shared if it is named
/// more than once, or if `features` says so.
fn mounts(
    asked: &[MountArg],
    data: &Path,
    features: Features,
    is_protected: bool,
) -> anyhow::Result<Vec<holder::Plan>> {
    let mut plans: Vec<holder::Plan> = Vec::new();
    let sync = SyncMethod::numbered(daemon::tuning::Tuning::from_env()?.sync_method.unwrap_or(0));
    for MountArg { volume, dir } in asked {
        let dir = client::check_mount_point(dir)?;
        not_within(&dir, data)?;
        if let Some(other) =
            plans.iter().find(|other| dir.starts_with(&other.dir) || other.dir.starts_with(&dir))
        {
            bail!(
                "--mount {} and --mount {} overlap; choose separate directories, neither inside the other",
                other.dir.display(),
                dir.display()
            );
        }
        if is_protected {
            fuse_mount::check_empty(&dir)?;
        }
        let is_shared =
            features.is_shared || asked.iter().filter(|mount| mount.volume == *volume).count() > 1;
        plans.push(holder::Plan {
            dir,
            volume: volume.clone(),
            features: Features { is_shared, ..features },
            is_protected,
            sync,
        });
    }
    Ok(plans)
}

/// Plans the disks of an existing or new data directory.
pub fn disks(args: &UpArgs, dir: Option<&DataDir>) -> anyhow::Result<Disks> {
    if args.is_client() {
        return none(args, dir);
    }
    if metadata::owner::has_partitions(&args.data) {
        bail!(
            "{} has metadata partitions, which only `holdfast metadata serve` can run; for one machine, restore or \
             rebuild with --one-partition",
            args.data.display()
        );
    }
    let options = DiskOptions {
        data: args.data.clone(),
        disks: args.disks.clone(),
        capacity: args.capacity,
        redundancy: args.redundancy,
        allow_missing: args.allow_missing_disks,
    };
    let is_rebuilt = |dir: &DataDir| metadata::owner::is_newly_rebuilt(dir.path(), dir.identity());
    let whole = dir.filter(|dir| dir.identity().state == SetupState::Ready && !is_rebuilt(dir));
    let plans = match whole {
        Some(dir) => {
            if metadata::Service::was_cut_off(dir.path()) {
                bail!(
                    "a restore of the metadata in {} was interrupted; run `holdfast metadata restore` \
                     again (the previous metadata is kept in {})",
                    args.data.display(),
                    dir.path().join("meta.replaced-N with the highest N").display()
                );
            }
            if dir.identity().disks.is_empty() && !metadata::Service::exists(dir.path()) {
                bail!(
                    "{} is the data directory of a cluster client; add --metadata and --certs, or --join, or choose \
                     another directory",
                    args.data.display()
                );
            }
            if let Some(part) = metadata::Service::missing(dir.path()) {
                bail!(
                    "{} is missing, and files cannot be located without it; restore {} from a backup{}",
                    part.display(),
                    dir.meta().display(),
                    match dir.identity().copies {
                        1 => "",
                        _ => ", or from the copy on the disks with `holdfast metadata restore --disk`",
                    }
                );
            }
            known_disks(dir, &options)?
        }
        None => new_disks(&options)?,
    };
    capacity_is_of_files(&plans, args.capacity)?;
    let copies = whole.map_or(args.redundancy.unwrap_or(1), |dir| dir.identity().copies);
    Ok(Disks { copies, plans, named: full_paths(&options)? })
}

/// The empty disk plan of a cluster client.
fn none(args: &UpArgs, dir: Option<&DataDir>) -> anyhow::Result<Disks> {
    if dir.is_some_and(|dir| metadata::Service::exists(dir.path())) {
        bail!(
            "{} contains a single-machine filesystem; choose another --data directory to mount volumes of \
             a cluster, or omit --metadata and --join",
            args.data.display()
        );
    }
    if !args.disks.is_empty() || args.capacity.is_some() {
        bail!(
            "--disk and --capacity cannot be used with --metadata or --join, because the cluster's agents provide \
             the disks; omit them"
        );
    }
    Ok(Disks { copies: 0, plans: Vec::new(), named: Vec::new() })
}

/// Rejects overlapping mount and data directories: accessing data files through the engine's own mount would deadlock.
fn not_within(mount: &Path, data: &Path) -> anyhow::Result<()> {
    let data = std::path::absolute(data).context("cannot resolve the path of the data directory")?;
    if mount.starts_with(&data) || data.starts_with(mount) {
        bail!(
            "--mount {} and --data {} overlap; choose separate directories, neither inside the other",
            mount.display(),
            data.display()
        );
    }
    Ok(())
}

/// Rejects a read cache in one of the engine's own mounts. This compares only names, because the cache's disk may hang.
fn not_in_a_mount(cache: &Path, mounts: &[holder::Plan]) -> anyhow::Result<()> {
    let cache = std::path::absolute(cache).context("cannot resolve the path of --read-cache-dir")?;
    if let Some(mount) = mounts.iter().find(|mount| cache.starts_with(&mount.dir)) {
        bail!(
            "--read-cache-dir {} is inside --mount {}; choose a directory on a local disk",
            cache.display(),
            mount.dir.display()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Features, mounts, not_within};
    use crate::args::MountArg;

    fn refusal<T: std::fmt::Debug>(done: anyhow::Result<T>, says: &str) {
        let text = format!("{:#}", done.expect_err("must be refused"));
        assert!(text.contains(says), "{text}");
    }

    #[test]
    fn a_mount_below_its_own_data_is_refused() {
        let refused = |mount: &str, data: &str| not_within(Path::new(mount), Path::new(data)).is_err();
        assert!(refused("/a", "/a") && refused("/a/b", "/a") && refused("/a", "/a/b"));
        assert!(!refused("/a", "/ab") && !refused("/a/b", "/a/c"));
    }

    #[test]
    fn a_volume_that_is_named_twice_is_shared() {
        if !Path::new("/dev/fuse").exists() {
            return; // nothing can be mounted here
        }
        let tmp = tempfile::tempdir().expect("a folder");
        let asked = [("a", "one"), ("b", "two"), ("a", "three")].map(|(volume, dir)| {
            let dir = tmp.path().join(dir);
            std::fs::create_dir(&dir).expect("a mount point");
            MountArg { volume: volume.to_string(), dir }
        });
        for (are_shared, expected) in [(false, [true, false, true]), (true, [true; 3])] {
            let plans = mounts(
                &asked,
                Path::new("/nowhere"),
                Features { is_shared: are_shared, passthrough: false },
                true,
            )
            .expect("separate directories");
            assert_eq!(plans.iter().map(|plan| plan.features.is_shared).collect::<Vec<_>>(), expected);
        }
        let twice = [asked[0].clone(), asked[0].clone()];
        refusal(
            mounts(&twice, Path::new("/nowhere"), Features::default(), true),
            "overlap; choose separate directories",
        );
    }
}
