//! Carries out a disk plan: creates, formats, grows and opens the disks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use clock::{Clock, SystemClock};
use daemon::data_dir::{DataDir, DiskRecord, SetupState, sync_dir};
use daemon::tuning::Tuning;
use device::OpenOptions;
use store::{ClusterId, DiskId, FormatOptions, OpenError};
use types::ByteSize;
use uuid::Uuid;

use crate::agent::check_not_overwritten;
use crate::devices::{NOT_BLANK, OF_OTHER_CLUSTER};
use crate::opening::{LATE_AFTER, OnHang, Opening, open_device};
use crate::plan::{DiskPlan, is_same};
use crate::{Disk, NodeAgent, file_size};

/// The result of opening a disk: `None` if it is broken, and the process continues without it.
pub(crate) type Opened = anyhow::Result<Option<Disk>>;

/// Checks that the disks of a new data directory are blank. Changes nothing.
#[border::boxed]
pub async fn look(plans: &[DiskPlan], tuning: &Tuning) -> anyhow::Result<()> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    for plan in plans {
        let (DiskPlan::File(path, _) | DiskPlan::Device(path)) = plan else { continue };
        if is_empty(path) {
            continue;
        }
        // Use a random cluster ID, so that any formatted disk is rejected as foreign.
        let cluster = ClusterId(*Uuid::new_v4().as_bytes());
        let options = crate::Options { cluster, read_only: true, device: tuning.device() };
        match NodeAgent::open(std::slice::from_ref(path), &clock, options).await {
            Ok(agent) => {
                agent.close().await.context("cannot close the disk")?;
                bail!("{} belongs to another data directory", path.display());
            }
            Err(error) => unless_blank(path, error)?,
        }
    }
    Ok(())
}

/// Checks the superblocks of an initialized data directory without redundancy, so that errors are reported before
/// startup. Changes nothing.
#[border::boxed]
pub async fn check(dir: &DataDir, plans: &[DiskPlan], tuning: &Tuning) -> anyhow::Result<()> {
    for plan in plans {
        let (DiskPlan::File(path, _) | DiskPlan::Device(path)) = plan else { continue };
        let Some(record) = dir.identity().disks.iter().find(|record| same_place(dir, record, path)) else {
            continue;
        };
        let disk = open_device(path, tuning.device(), OnHang::Fail).await;
        let disk = disk.with_context(|| format!("cannot open the disk {}", path.display()))?;
        let found = store::describe::superblocks(&disk).await.1;
        let found = found.with_context(|| format!("cannot open the disk {}", path.display()))?;
        record.must_be(path, found.disk.0)?;
        check_not_overwritten(&disk, path).await?;
    }
    Ok(())
}

/// Returns the error from opening a disk, unless it only means that the disk is blank.
fn unless_blank(path: &Path, error: crate::OpenError) -> anyhow::Result<()> {
    match error {
        crate::OpenError::Store { source: OpenError::Blank | OpenError::HalfFormatted, .. } => Ok(()),
        crate::OpenError::Store { source: source @ OpenError::OtherCluster { .. }, .. } => {
            bail!("{}: {source}; {OF_OTHER_CLUSTER}", path.display())
        }
        crate::OpenError::Store { source: source @ OpenError::NotHoldfast, .. } => {
            bail!("{}: {source}; {NOT_BLANK}", path.display())
        }
        error => Err(error).context("cannot inspect the disk"),
    }
}

fn is_empty(path: &Path) -> bool {
    std::fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() == 0)
}

/// Creates, formats and grows the planned disks, records them in the identity, and opens them.
#[border::boxed]
pub async fn open(
    dir: &mut DataDir,
    copies: u8,
    plans: &[DiskPlan],
    keep_free_percent: u8,
    clock: &Arc<dyn Clock>,
    tuning: &Tuning,
) -> anyhow::Result<NodeAgent> {
    Ok(open_with(dir, copies, plans, keep_free_percent, clock, tuning, OnHang::Fail).await?.0)
}

/// As [`open`]. With [`OnHang::Wait`], it does not wait for disks that take much longer than the others, and returns those too.
pub(crate) async fn open_with(
    dir: &mut DataDir,
    copies: u8,
    plans: &[DiskPlan],
    keep_free_percent: u8,
    clock: &Arc<dyn Clock>,
    tuning: &Tuning,
    on_hang: OnHang,
) -> anyhow::Result<(NodeAgent, Opening<Opened>)> {
    let cluster = ClusterId(*dir.identity().cluster.as_bytes());
    let device = tuning.device();
    let (mut records, mut sizes) = (Vec::<(PathBuf, Option<Uuid>)>::new(), Vec::new());
    for plan in plans {
        let (path, resize) = match plan {
            DiskPlan::Make(path, bytes) => {
                let path = dir.path().join(path);
                make_file(dir, &path, |path| device::create_disk_file(path, bytes.0))?;
                (path, None)
            }
            DiskPlan::MakeGrowing(path, most) => {
                let path = dir.path().join(path);
                make_file(dir, &path, |path| device::create_growing_disk_file(path, most.0))?;
                (path, None)
            }
            DiskPlan::File(path, grow) => (path.clone(), *grow),
            DiskPlan::Device(path) => (path.clone(), None),
            DiskPlan::Away(path) => {
                tracing::warn!(path = %path.display(), "a disk is missing; continuing without it");
                continue;
            }
        };
        let path = std::path::absolute(&path)
            .with_context(|| format!("cannot resolve the disk path {}", path.display()))?;
        let is_ready = dir.identity().state == SetupState::Ready;
        let known = is_ready && dir.identity().disks.iter().any(|record| same_place(dir, record, &path));
        let uuid = match known {
            true => None,
            false => match take_new(dir, &path, cluster, resize, tuning).await {
                Err(error) if is_ready && is_hang(&error) => {
                    warn_without(&error);
                    continue;
                }
                taken => Some(taken?),
            },
        };
        if let Some((first, _)) = records.iter().find(|(_, other)| uuid.is_some() && *other == uuid) {
            bail!(
                "{} is the same disk as {}, or a copy of it; use only one",
                path.display(),
                first.display()
            );
        }
        records.push((path, uuid));
        sizes.push(resize.filter(|_| known));
    }
    note(dir, copies, &records)?;
    let options = crate::Options { cluster, read_only: false, device };
    let (clock, disks, has_copies) = (Arc::clone(clock), records.len(), copies > 1);
    let opener = Opener { clock, options, disks, keep_free_percent, on_hang, has_copies };
    let mut opening = Opening::new();
    for ((path, _), size) in records.into_iter().zip(sizes) {
        let record = dir.identity().disks.iter().find(|record| same_place(dir, record, &path)).cloned();
        opening
            .start(path.clone(), opener.clone().open(path, record, size))
            .context("cannot start a thread")?;
    }
    let suffices = |opened: &Opened| on_hang == OnHang::Wait && !matches!(opened, Ok(None));
    let mut agent = NodeAgent::default();
    for opened in opening.gather(LATE_AFTER, suffices).await {
        opened?.into_iter().for_each(|disk| agent.push(disk));
    }
    if let ([DiskPlan::MakeGrowing(..) | DiskPlan::File(_, None)], [disk]) = (plans, agent.disks())
        && dir.identity().disks.iter().all(|record| record.path.is_relative())
    {
        agent.file_size =
            Some(file_size::watch(disk.path().to_owned(), disk.store().clone(), keep_free_percent));
    }
    Ok((agent, opening))
}

/// How the recorded disks are opened.
#[derive(Clone)]
struct Opener {
    clock: Arc<dyn Clock>,
    options: crate::Options,
    disks: usize,
    keep_free_percent: u8,
    on_hang: OnHang,
    /// Whether other disks have copies of a disk's data. Whether they suffice is checked once the placement groups are known.
    has_copies: bool,
}

impl Opener {
    /// Grows a disk to `size`, and opens it. It blocks its thread.
    async fn open(self, path: PathBuf, record: Option<DiskRecord>, size: Option<ByteSize>) -> Opened {
        let Opener { clock, options, disks, keep_free_percent, on_hang, has_copies } = self;
        if let Some(bytes) = size {
            match grow(&path, bytes.0, options.device, on_hang).await {
                Err(error) if has_copies && is_hang(&error) => {
                    warn_without(&error);
                    return Ok(None);
                }
                // Another fault of the disk shows again when it is opened.
                Err(error) if has_copies => {
                    tracing::warn!(error = format!("{error:#}"), "cannot grow a disk")
                }
                grown => grown?,
            }
        }
        let disk = match Disk::open(path, &clock, options, disks, keep_free_percent, on_hang).await {
            Err(error) if has_copies && error.is_broken() => {
                warn_without(&error.into());
                return Ok(None);
            }
            opened => opened.context("cannot open the disks")?,
        };
        if let Some(record) = record {
            record.must_be(disk.path(), disk.store().disk().0)?;
            daemon::private::restrict(disk.path());
        }
        Ok(Some(disk))
    }
}

fn is_hang(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(crate::OpenError::Hung(_)))
}

pub(crate) fn warn_without(error: &anyhow::Error) {
    tracing::warn!(error = format!("{error:#}"), "cannot open a disk; continuing without it");
}

/// Removes retired disks from the identity, and closes them. Those that the command line names stay open, because they may have
/// the last good copy of some data.
#[border::boxed]
pub async fn forget(
    dir: &mut DataDir,
    agent: &mut NodeAgent,
    retired: &[DiskId],
    named: &[PathBuf],
) -> anyhow::Result<()> {
    let is_retired = |uuid: &Uuid| retired.contains(&DiskId(*uuid.as_bytes()));
    if dir.identity().disks.iter().any(|record| is_retired(&record.uuid)) {
        dir.update(|identity| identity.disks.retain(|record| !is_retired(&record.uuid)))?;
    }
    let mut unwanted = retired.to_vec();
    for disk in agent.disks().iter().filter(|disk| named.iter().any(|path| is_same(path, disk.path()))) {
        if unwanted.extract_if(.., |id| *id == disk.store().disk()).next().is_some() {
            tracing::warn!(
                path = %disk.path().display(),
                "this disk was retired, so it stores nothing new and only supplies data that the other disks lack; omit or \
                 erase it once `holdfast scrub start --wait` and `holdfast fsck` find no problem"
            );
        }
    }
    agent.close_some(&unwanted).await.context("cannot close a retired disk")
}

fn same_place(dir: &DataDir, record: &DiskRecord, path: &Path) -> bool {
    let both = std::path::absolute(dir.disk_path(record)).ok().zip(std::path::absolute(path).ok());
    both.is_some_and(|(known, path)| known == path)
}

fn make_file(
    dir: &DataDir,
    path: &Path,
    create: impl FnOnce(&Path) -> Result<(), device::CreateError>,
) -> anyhow::Result<()> {
    let parent = path.parent().context("the disk path has no parent directory")?;
    if parent == dir.disks() && !parent.exists() {
        std::fs::create_dir(parent).with_context(|| format!("cannot create {}", parent.display()))?;
        sync_dir(dir.path())?;
    }
    create(path).with_context(|| format!("cannot create the disk {}", path.display()))?;
    sync_dir(parent)
}

/// Adds a disk to this data directory: a disk of this cluster is kept, a blank one is formatted, and any other is
/// rejected. A file is first grown to the requested size.
pub(crate) async fn take_new(
    dir: &DataDir,
    path: &Path,
    cluster: ClusterId,
    resize: Option<ByteSize>,
    tuning: &Tuning,
) -> anyhow::Result<Uuid> {
    let device = tuning.device();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
    let options = crate::Options { cluster, read_only: true, device };
    let make_larger = |bytes: ByteSize| {
        device::grow_disk_file(path, bytes.0).with_context(|| format!("cannot grow {}", path.display()))
    };
    if let (Some(bytes), true) = (resize, is_empty(path)) {
        make_larger(bytes)?;
    }
    match NodeAgent::open(&[path.to_path_buf()], &clock, options).await {
        // The disk already belongs to this cluster, so never reformat it. It may hold data from another
        // process, or be empty because an interrupted start formatted it without recording it.
        Ok(agent) => {
            let disk = agent.disks()[0].store().disk();
            let uuid = Uuid::from_bytes(disk.0);
            agent.close().await.context("cannot close the disk")?;
            check_not_overwritten(&device::open_disk(path, device)?, path).await?;
            let is_known = dir.identity().disks.iter().any(|record| record.uuid == uuid);
            if is_known && dir.identity().state == SetupState::Ready {
                bail!(
                    "{} is disk {uuid} of this data directory, but at a different path; move it back to \
                     its original path",
                    path.display()
                );
            }
            if let Some(bytes) = resize {
                grow(path, bytes.0, device, OnHang::Fail).await?;
            }
            return Ok(uuid);
        }
        Err(error) => unless_blank(path, error)?,
    }
    if let Some(bytes) = resize {
        make_larger(bytes)?;
    }
    let uuid = Uuid::new_v4();
    let mut format = FormatOptions::new(cluster, DiskId(*uuid.as_bytes()));
    format.journal_bytes = tuning.journal_bytes;
    if let Some(bytes) = tuning.segment_bytes {
        format.segment_bytes = u32::try_from(bytes).context("segment_bytes is too large")?;
    }
    crate::format(path, &format, device).await.context("cannot format the disk")?;
    Ok(uuid)
}

async fn grow(path: &Path, bytes: u64, device: OpenOptions, on_hang: OnHang) -> anyhow::Result<()> {
    // Check the superblocks first, so that a truncated file is reported instead of being extended with zeros.
    let disk = open_device(path, device, on_hang).await;
    let disk = disk.with_context(|| format!("cannot open {}", path.display()))?;
    let whole = store::describe::superblocks(&disk).await.1.with_context(|| path.display().to_string())?;
    check_not_overwritten(&disk, path).await?;
    drop(disk);
    device::grow_disk_file(path, bytes).with_context(|| format!("cannot grow {}", path.display()))?;
    let disk = device::open_disk(path, device).with_context(|| format!("cannot open {}", path.display()))?;
    store::grow(&disk, bytes).await.with_context(|| format!("cannot grow {}", path.display()))?;
    if whole.disk_bytes < bytes {
        tracing::info!(path = %path.display(), bytes, "expanded the disk");
    }
    Ok(())
}

/// Records the disks in the data directory's identity. Paths inside the directory are stored as relative
/// paths, so that it can be moved.
fn note(dir: &mut DataDir, copies: u8, disks: &[(PathBuf, Option<Uuid>)]) -> anyhow::Result<()> {
    let root = std::path::absolute(dir.path()).context("cannot resolve the path of the data directory")?;
    let mut records = dir.identity().disks.clone();
    if dir.identity().state == SetupState::Creating {
        records.clear();
    }
    for (path, uuid) in disks {
        if let Some(uuid) = uuid {
            let path = path.strip_prefix(&root).unwrap_or(path).to_path_buf();
            records.push(DiskRecord { uuid: *uuid, path });
        }
    }
    if records != dir.identity().disks || copies != dir.identity().copies {
        dir.update(|identity| {
            identity.disks = records;
            identity.copies = copies;
        })?;
    }
    Ok(())
}
