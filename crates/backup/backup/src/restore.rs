//! Restores one volume of a backup as a new volume.
//!
//! The new volume is the secondary of a replication without a peer, and the backup's index plays the primary: read in key order,
//! it is a full stream. So the metadata service validates every record, stores the cursor at which the restore resumes, and
//! refuses mounts until the end.
//!
//! The leader creates the volume under its [`temporary_name`] and calls [`prepare`]. A worker then calls [`run`], and the leader
//! ends with [`finish`] or [`cancel`]. Each call can be repeated after a crash.
//!
//! | module | has |
//! |---|---|
//! | `control` | the leader's steps |
//! | `pages` | turns the index into pages of the stream |
//! | `import` | stores the data of the pages, and applies them in order |
//! | `room` | the free space that a restore leaves to applications |
//! | `damage` | names the files that a partial restore could not complete |

mod control;
mod damage;
mod import;
mod pages;
mod room;

use backup_format::{Reader, VolumeManifest};
use meta_client::CallError;
use namespace::AnswerError;
use namespace::replication::{Action, Offer, Outline, Stage, restore_name};
use one_way::{Group, Site};
use types::{ByteSize, Errno, Ino, Nanos, VolumeOptions};

pub use self::control::{cancel, finish, prepare, temporary_name};
use self::import::{Importer, Reporter};
use self::pages::Pages;
pub use self::room::{Reserve, check_room};

/// What to restore, apart from the backup.
#[derive(Clone, Debug, Default)]
pub struct Job {
    /// The restore's ID, a random number.
    pub id: u64,
    /// Whether to continue without data that the backup lacks. Reads of such a range fail with `EIO`.
    pub is_partial: bool,
    /// The space that it leaves free.
    pub reserve: Reserve,
}

/// How far a restore has come, including its earlier attempts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The restored bytes of files.
    pub bytes: u64,
    /// What the files used at the time of the backup.
    pub total_bytes: u64,
    /// The space that the restore is waiting for, if any.
    pub waiting: Option<String>,
}

/// What a restore could not restore.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outcome {
    /// The number of files that lack some of their data.
    pub damaged_files: u64,
    /// The paths of the first 1,000.
    pub damaged: Vec<String>,
}

/// Why a step of a restore failed.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub enum RestoreError {
    /// The metadata service or a disk has failed or is busy.
    #[error("{0}")]
    Unavailable(String),
    /// The backup cannot be read.
    #[error(transparent)]
    Backup(#[from] backup_format::Error),
    /// The backup lacks data of this file, and the restore is not partial.
    #[error(
        "the backup lacks data of {0}; restore an older backup, or add --partial to restore all that is intact. `holdfast backup \
         verify --full` names the damaged files"
    )]
    Incomplete(String),
    /// Both copies of a part of the index are lost, so that not even the affected files are known.
    #[error(
        "the backup's index is damaged, so it cannot become a volume ({0}); restore an older backup, or save the remaining files \
         with `holdfast backup extract --partial`"
    )]
    DamagedIndex(String),
    /// The data does not fit the disks.
    #[error(
        "the restore needs at least {needed}, and only {available} is free beyond the reserve for running applications; add disks, \
         free space, or purge the trash. If the files are compressible or copies of each other, restore them with compression or \
         deduplication"
    )]
    NoRoom {
        /// The size of the data.
        needed: ByteSize,
        /// What a restore may use.
        available: ByteSize,
    },
    /// The new volume is gone.
    #[error("the new volume was deleted, which has canceled its restore")]
    Canceled,
    /// Another volume has the new volume's name.
    #[error("volume {0} already exists; choose another name")]
    NameTaken(String),
    /// The cluster is below feature level 2.
    #[error("a restore needs feature level 2; finish the upgrade of all metadata replicas and agents first")]
    UpgradeUnfinished,
    /// The request or the backup's content is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl RestoreError {
    /// Whether a retry may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, RestoreError::Unavailable(_) | RestoreError::Backup(backup_format::Error::Store(_)))
    }

    /// Whether it shows that the backup cannot be restored in full.
    pub fn is_damage(&self) -> bool {
        match self {
            RestoreError::Backup(error) => error.is_damage(),
            RestoreError::Incomplete(_) | RestoreError::DamagedIndex(_) => true,
            _ => false,
        }
    }

    /// Explains a refusal by the metadata service.
    fn of_errno(errno: Errno) -> RestoreError {
        match errno {
            Errno::ENOENT => RestoreError::Canceled,
            Errno::EOPNOTSUPP => RestoreError::UpgradeUnfinished,
            Errno::EAGAIN | Errno::EBUSY => {
                RestoreError::Unavailable("the new volume is still being prepared".into())
            }
            errno => RestoreError::Invalid(format!(
                "the metadata service refused the restore ({errno}); check the backup with `holdfast backup verify --full`"
            )),
        }
    }
}

impl From<one_way::Error> for RestoreError {
    fn from(error: one_way::Error) -> RestoreError {
        match error.kind {
            one_way::ErrorKind::NotFound => RestoreError::Canceled,
            _ => RestoreError::Unavailable(error.message),
        }
    }
}

impl From<AnswerError> for RestoreError {
    fn from(error: AnswerError) -> RestoreError {
        RestoreError::Unavailable(error.to_string())
    }
}

impl From<CallError> for RestoreError {
    fn from(error: CallError) -> RestoreError {
        RestoreError::Unavailable(error.to_string())
    }
}

/// Fills the prepared volume of a restore with the files of `saved`, from where earlier attempts have stopped. It waits while
/// there is no space. On success, all files are durable.
///
/// # Errors
/// See [`RestoreError`]. The volume stays unmountable, with what it has so far.
#[border::boxed]
pub async fn run(
    site: &Site,
    reader: &Reader,
    saved: &VolumeManifest,
    job: &Job,
    report: &(dyn Fn(Progress) + Sync),
) -> Result<Outcome, RestoreError> {
    if saved.unreadable_files > 0 && !job.is_partial {
        return Err(RestoreError::Incomplete(
            saved.unreadable_paths.first().cloned().unwrap_or_else(|| "a file".into()),
        ));
    }
    let (name, index) = (restore_name(job.id), reader.index(saved.root));
    let reporter = Reporter::new(site, saved.used, report);
    let mut group = reporter.wait_for_space(|| group_with_room(site, &name, saved)).await?;
    if !group.state.is_at(job.id) {
        command(site, &group, Action::Begin(offer(job.id, saved))).await?;
        group = Group::read(&*site.service, &name).await?;
        let member = &group.members[0];
        if member.stage == Stage::Importing {
            let pages =
                Pages::new(&index, &member.cursor, member.volume.options.is_encrypted(), job.is_partial)?;
            reporter.advance(pages.bytes());
            Importer::attach(site, &group, job, &reporter).await?.import(pages).await?;
        }
        command(site, &group, Action::Finish(job.id)).await?;
    }
    reporter.advance(saved.used);
    if job.is_partial {
        damage::list(site, group.state.volumes[0], &index).await
    } else {
        Ok(Outcome::default())
    }
}

/// Reads a restore's replication. It reports a lack of space if the volume is too small for the saved files.
async fn group_with_room(site: &Site, name: &str, saved: &VolumeManifest) -> Result<Group, one_way::Error> {
    let group = Group::read(&*site.service, name).await?;
    if group.members[0].size < saved.used.min(saved.size) {
        let why = format!(
            "the new volume is too small for {} of files; enlarge it with `holdfast volume resize`",
            ByteSize(saved.used)
        );
        return Err(one_way::Error::new(one_way::ErrorKind::NoSpace, why));
    }
    Ok(group)
}

/// The offer of a full copy. Its recovery point has the restore's ID.
fn offer(id: u64, saved: &VolumeManifest) -> Offer {
    let VolumeManifest { size, used, next_ino, is_encrypted, .. } = *saved;
    let is_block = saved.options.contains_key(VolumeOptions::BLOCK);
    let outline = Outline { name: Vec::new(), size, used, next_ino: Ino(next_ino), is_encrypted, is_block };
    Offer { epoch: 1, base: None, point: id, time: Nanos(0), age: 0, is_final: true, volumes: vec![outline] }
}

async fn command(site: &Site, group: &Group, action: Action) -> Result<namespace::Reply, RestoreError> {
    group.run(&*site.service, &*site.clock, action).await?.map_err(RestoreError::of_errno)
}
