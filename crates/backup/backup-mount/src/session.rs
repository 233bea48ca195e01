//! Mounts the backups, and serves them until they are unmounted.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use backup_format::Repository;
use fuse_mount::{MountPoint, Mounted, ReadAccess};
use fuser::{Config, Session, SessionACL};
use tokio::sync::oneshot;

use crate::error::Warn;
use crate::filesystem::BackupFilesystem;
use crate::tree::{Scope, Tree};

/// Why backups cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The root of the mount cannot be read from the bucket.
    #[error(transparent)]
    Backup(#[from] backup_format::Error),
    /// The directory or the machine does not allow the mount.
    #[error(transparent)]
    Fuse(#[from] fuse_mount::MountError),
}

/// Backups that are mounted.
pub struct Mount {
    place: MountPoint,
    ended: oneshot::Receiver<io::Result<()>>,
}

/// Mounts backups on a directory, in place of any stale mount of Holdfast. The current runtime serves them, and needs its timer.
///
/// It blocks while it mounts. Afterward, `warn` is told why a request has failed with `EIO`.
#[border::boxed]
pub async fn mount(
    repository: Repository,
    scope: Scope,
    dir: &Path,
    access: ReadAccess,
    warn: Warn,
) -> Result<Mount, MountError> {
    let source = format!("holdfast-backup:{}", repository.store().location());
    let tree = Tree::new(repository, scope, warn).await?;
    let Mounted { device, place } = fuse_mount::mount_read_only(dir, &source, access)?;
    match serve(BackupFilesystem::new(tree, access != ReadAccess::OwnerUnchecked), device) {
        Ok(ended) => Ok(Mount { place, ended }),
        Err(error) => {
            place.give_up();
            Err(fuse_mount::MountError::Handshake(error).into())
        }
    }
}

/// One thread is enough to read the requests, because it only starts their tasks.
fn serve(filesystem: BackupFilesystem, device: OwnedFd) -> io::Result<oneshot::Receiver<io::Result<()>>> {
    // The kernel decides who may use the mount.
    let session = Session::from_fd(filesystem, device, SessionACL::All, Config::default())?;
    let (sender, ended) = oneshot::channel();
    std::thread::Builder::new()
        .name("backup-mount".to_owned())
        .spawn(move || drop(sender.send(session.run())))?;
    Ok(ended)
}

impl Mount {
    /// Resolves when someone else has unmounted the backups, and must not be called again after that. Cancel safe.
    pub async fn ended(&mut self) -> io::Result<()> {
        (&mut self.ended).await.unwrap_or(Ok(()))
    }

    /// Removes the mount from its directory, even if it is in use. Files that are still open fail once this process has ended.
    pub fn detach(self) -> io::Result<()> {
        self.place.detach()
    }
}
