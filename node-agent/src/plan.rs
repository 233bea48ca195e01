//! Plans which disks a process opens, creates or grows. Planning changes nothing.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use daemon::data_dir::{DataDir, SetupState};
use types::ByteSize;

/// The minimum disk size. Below it, the fixed regions leave too little space for data.
pub const CAPACITY_MIN: ByteSize = ByteSize(256 << 20);

/// The lower bound for the default capacity, which applies if the user specifies none.
pub(crate) const CAPACITY_DEFAULT_MIN: ByteSize = ByteSize(1 << 30);

/// The free space that a disk file must leave on its filesystem, for the metadata log and database.
const BESIDE: u64 = device::KEPT_FREE;

/// The disks that the user asks for.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// The data directory. It contains the disk file if `disks` is empty.
    pub data: PathBuf,
    /// Block devices and files (`--disk`).
    pub disks: Vec<PathBuf>,
    /// The size of each disk file (`--capacity`).
    pub capacity: Option<ByteSize>,
    /// The number of copies, on one machine (`--redundancy`).
    pub redundancy: Option<u8>,
    /// Whether to start without a missing disk that may hold the only copy of some files
    /// (`--allow-missing-disks`).
    pub allow_missing: bool,
}

/// The action planned for one disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiskPlan {
    /// Create a preallocated file of this size.
    Make(PathBuf, ByteSize),
    /// Create a sparse file that grows on demand up to this size.
    MakeGrowing(PathBuf, ByteSize),
    /// Use an existing file, and grow it to the given size if it is smaller.
    File(PathBuf, Option<ByteSize>),
    /// Use a whole block device.
    Device(PathBuf),
    /// Skip a known disk that is missing, and rely on the other disks for its data.
    Away(PathBuf),
}

impl DiskPlan {
    /// Returns this plan without any request to grow the disk.
    pub fn unchanged(self) -> DiskPlan {
        match self {
            DiskPlan::File(path, _) => DiskPlan::File(path, None),
            other => other,
        }
    }
}

/// Plans the disks of an agent.
pub fn agent_disks(options: &DiskOptions, dir: &DataDir) -> anyhow::Result<Vec<DiskPlan>> {
    let plans = match dir.identity().state {
        SetupState::Ready => known_disks(dir, options)?,
        SetupState::Creating => new_disks(options)?,
    };
    capacity_is_of_files(&plans, options.capacity)?;
    Ok(plans)
}

/// The absolute paths of the disks on the command line. Fails if two of them are the same file or device.
pub fn full_paths(options: &DiskOptions) -> anyhow::Result<Vec<PathBuf>> {
    let mut full: Vec<PathBuf> = Vec::new();
    for path in &options.disks {
        let this =
            std::path::absolute(path).with_context(|| format!("cannot resolve --disk {}", path.display()))?;
        if full.iter().any(|other| is_same(other, &this)) {
            bail!("--disk {} is given twice", path.display());
        }
        full.push(this);
    }
    Ok(full)
}

/// Returns whether two paths refer to the same file or device.
pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    let identity = |path: &Path| {
        let found = std::fs::metadata(path).ok()?;
        let device = found.file_type().is_block_device();
        Some(if device { (true, 0, found.rdev()) } else { (false, found.dev(), found.ino()) })
    };
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());
    absolute(one) == absolute(other) || identity(one).is_some_and(|one| identity(other) == Some(one))
}

/// Rejects `--capacity` if all disks are block devices, which are used in full.
pub fn capacity_is_of_files(disks: &[DiskPlan], capacity: Option<ByteSize>) -> anyhow::Result<()> {
    if let Some(capacity) = capacity
        && disks.iter().all(|disk| matches!(disk, DiskPlan::Device(_)))
    {
        bail!(
            "--capacity {capacity} applies only to disk files, but all disks are block devices, which are \
             used in full; omit --capacity"
        );
    }
    Ok(())
}

/// The disks of a new data directory.
pub fn new_disks(options: &DiskOptions) -> anyhow::Result<Vec<DiskPlan>> {
    let (copies, disks) = (usize::from(options.redundancy.unwrap_or(1)), options.disks.len().max(1));
    if disks < copies {
        bail!(
            "--redundancy replica:{copies} needs {copies} disks, one for each copy, but got {disks}; add \
             more with --disk"
        );
    }
    if options.disks.is_empty() {
        return Ok(vec![new_file(PathBuf::from("disks/disk-0"), &options.data, options.capacity)?]);
    }
    let mut plans = Vec::new();
    for full in full_paths(options)? {
        let plan = disk(&full, options.capacity)?;
        if let DiskPlan::File(path, grown) = &plan {
            large_enough(path, *grown)?;
        }
        plans.push(plan);
    }
    Ok(plans)
}

/// Checks that an existing file has the minimum disk size, or will be grown to it.
fn large_enough(path: &Path, grown: Option<ByteSize>) -> anyhow::Result<()> {
    let found =
        std::fs::metadata(path).with_context(|| format!("cannot access --disk {}", path.display()))?;
    let bytes = grown.unwrap_or(ByteSize(found.len()));
    if bytes < CAPACITY_MIN {
        bail!(
            "--disk {} is too small ({bytes}); grow it with --capacity to at least {CAPACITY_MIN}",
            path.display()
        );
    }
    Ok(())
}

fn disk(path: &Path, capacity: Option<ByteSize>) -> anyhow::Result<DiskPlan> {
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    match std::fs::metadata(path) {
        Ok(found) if found.file_type().is_block_device() => Ok(DiskPlan::Device(path.to_path_buf())),
        Ok(found) if found.is_file() => {
            let now = ByteSize(found.len());
            match capacity {
                Some(capacity) if capacity < now => bail!(
                    "--capacity {capacity} is smaller than disk {} ({now}), and disks cannot shrink; omit \
                     --capacity or specify at least {}",
                    path.display(),
                    now.0
                ),
                Some(capacity) => {
                    // Plan to grow even if the file already has this size: an interrupted start may have
                    // extended the file but not its store. A sparse file is also fully preallocated now.
                    let missing = capacity.0.saturating_sub(now.0.min(found.blocks() * 512));
                    if missing > 0 {
                        room_for(path, ByteSize(missing))?;
                    }
                    Ok(DiskPlan::File(path.to_path_buf(), Some(capacity)))
                }
                None => Ok(DiskPlan::File(path.to_path_buf(), None)),
            }
        }
        Ok(_) => bail!("--disk {} is neither a file nor a block device", path.display()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            if !path.parent().is_some_and(Path::is_dir) {
                bail!(
                    "cannot create --disk {}: its directory does not exist; create the directory first",
                    path.display()
                );
            }
            new_file(path.to_path_buf(), path, capacity)
        }
        Err(error) => Err(error).with_context(|| format!("cannot access --disk {}", path.display())),
    }
}

/// Plans the disks of an initialized data directory: the recorded disks at their last paths, plus new ones
/// from the command line. With redundancy, a command line that names any disks excludes the recorded ones
/// that it does not name.
pub fn known_disks(dir: &DataDir, options: &DiskOptions) -> anyhow::Result<Vec<DiskPlan>> {
    let copies = dir.identity().copies;
    if let Some(asked) = options.redundancy.filter(|asked| *asked != copies) {
        bail!(
            "--redundancy replica:{asked} differs from the setting of this data directory \
             (replica:{copies}), which cannot be changed; omit --redundancy"
        );
    }
    let records: Vec<PathBuf> = dir.identity().disks.iter().map(|record| dir.disk_path(record)).collect();
    // The command line may reach a known disk by another path: a relative one, or a symbolic link.
    let as_recorded =
        |path: PathBuf| records.iter().find(|record| is_same(record, &path)).cloned().unwrap_or(path);
    let named: Vec<PathBuf> = full_paths(options)?.into_iter().map(as_recorded).collect();
    // Without redundancy every recorded disk is needed, whether or not the command line names it.
    let is_used = |path: &&PathBuf| copies == 1 || named.is_empty() || named.contains(path);
    let mut plans = Vec::new();
    for path in records.iter().filter(is_used) {
        // Check existence before size, so that a missing disk that held data is never recreated empty.
        match path.exists() {
            true => plans.push(disk(path, options.capacity)?),
            false if copies > 1 || options.allow_missing => plans.push(DiskPlan::Away(path.clone())),
            false => bail!(
                "disk {} of this data directory is missing; put it back at that path (it may hold the \
                 only copy of some files), or use --allow-missing-disks if it is lost",
                path.display()
            ),
        }
    }
    for path in named.iter().filter(|path| !records.contains(path)) {
        plans.push(disk(path, options.capacity)?);
    }
    Ok(plans)
}

/// Plans a new disk file on the filesystem of `near`. An explicit capacity is preallocated; otherwise the file grows on
/// demand to half of the free space.
fn new_file(path: PathBuf, near: &Path, capacity: Option<ByteSize>) -> anyhow::Result<DiskPlan> {
    let whole = |bytes: ByteSize| ByteSize(bytes.0 / 4096 * 4096);
    let Some(bytes) = capacity else {
        let most = ByteSize(free_bytes(near)?.0 / 2).max(CAPACITY_DEFAULT_MIN);
        room_for(near, most)?;
        return Ok(DiskPlan::MakeGrowing(path, whole(most)));
    };
    if bytes < CAPACITY_MIN {
        bail!("--capacity {bytes} is too small; the minimum is {CAPACITY_MIN}");
    }
    room_for(near, bytes)?;
    Ok(DiskPlan::Make(path, whole(bytes)))
}

fn room_for(path: &Path, bytes: ByteSize) -> anyhow::Result<()> {
    let free = free_bytes(path)?;
    if bytes.0.saturating_add(BESIDE) > free.0 {
        bail!(
            "not enough space for {bytes} at {}: its filesystem has {free} free, of which {} is reserved \
             for metadata; specify a smaller --capacity or free some space",
            path.display(),
            ByteSize(BESIDE)
        );
    }
    Ok(())
}

/// Returns the free space available to unprivileged users on the filesystem that contains, or will contain,
/// `path`.
fn free_bytes(path: &Path) -> anyhow::Result<ByteSize> {
    let full =
        std::path::absolute(path).with_context(|| format!("cannot resolve the path {}", path.display()))?;
    let there = full.ancestors().find(|part| part.exists()).unwrap_or(Path::new("/"));
    let stat = rustix::fs::statvfs(there)
        .with_context(|| format!("cannot get the free space at {}", there.display()))?;
    Ok(ByteSize(stat.f_bavail.saturating_mul(stat.f_frsize)))
}

#[cfg(test)]
mod tests;
