//! Mount and unmount of a FUSE filesystem.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::init::{Features, InitError, NegotiatedInit, shake_hands_as};
use crate::privileged::Detached;
use crate::sync::SyncMethod;
use crate::table::rows;
use crate::{block, fusermount, point, privileged};

/// The filesystem type in the mount table. The kernel treats the part after the dot as a FUSE subtype.
pub(crate) const FSTYPE: &str = "fuse.holdfast";

/// The type of a mount that has a block device.
pub(crate) const BLOCK_FSTYPE: &str = "fuseblk.holdfast";

/// The device behind every FUSE mount.
const DEVICE: &str = "/dev/fuse";

/// The major and minor number of /dev/fuse, which are the same on every Linux system.
const DEVICE_NUMBER: (u32, u32) = (10, 229);

/// Why a volume cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The mount point does not exist.
    #[error("the mount point {} does not exist; create it with: mkdir -p {}", .0.display(), .0.display())]
    NoMountPoint(PathBuf),
    /// The mount point is not a directory.
    #[error("the mount point {} is not a directory; choose a directory", .0.display())]
    NotADirectory(PathBuf),
    /// The mount would hide files.
    #[error(
        "the mount point {} is not empty, and the mount would hide its files; move them away, choose another \
         directory, or add --unprotected-mount-point", .0.display()
    )]
    NotEmpty(PathBuf),
    /// Another filesystem is mounted on the mount point.
    #[error("{} is in use: {what} is mounted there; unmount it or choose another directory", .dir.display())]
    Busy {
        /// The mount point.
        dir: PathBuf,
        /// The source and type of the existing mount.
        what: String,
    },
    /// A Holdfast mount on the mount point hangs: its server is alive but does not respond.
    #[error(
        "the Holdfast mount on {} is not responding; wait for the process that serves it or, if that \
         process is gone, run: umount -f {}", .0.display(), .0.display()
    )]
    Silent(PathBuf),
    /// There is no /dev/fuse.
    #[error(
        "cannot open /dev/fuse ({0}); load the kernel's fuse module (modprobe fuse), or give the container the \
         device (--device /dev/fuse)"
    )]
    NoFuseDevice(#[source] io::Error),
    /// This user may not open /dev/fuse.
    #[error(
        "this user has no permission to open /dev/fuse; grant access (chmod 0666 /dev/fuse), or run as root"
    )]
    DeviceRefused,
    /// This process may not mount.
    #[error(
        "cannot mount: this process runs as root but lacks CAP_SYS_ADMIN; add that capability (in a \
         container: --cap-add SYS_ADMIN)"
    )]
    NotPermitted,
    /// fusermount3, which is needed to mount without root, cannot be run.
    #[error("mounting without root requires fusermount3; install the fuse3 package, or run as root")]
    NoFusermount(#[source] io::Error),
    /// fusermount3 refused to mount.
    #[error("fusermount3 could not mount {}: {message}", .dir.display())]
    Fusermount {
        /// The mount point.
        dir: PathBuf,
        /// The error message of fusermount3.
        message: String,
    },
    /// The FUSE_INIT negotiation failed.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A FUSE library could not initialize the connection.
    #[error("cannot initialize the FUSE connection")]
    Handshake(#[source] io::Error),
    /// Another system call failed.
    #[error("cannot mount {}: {call} failed", .dir.display())]
    System {
        /// The mount point.
        dir: PathBuf,
        /// The operation that failed.
        call: &'static str,
        /// The error that it returned.
        #[source]
        source: io::Error,
    },
}

/// How a mount was made, and so how it is unmounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountMethod {
    /// mount(2) and umount2(2).
    Privileged,
    /// fusermount3.
    Fusermount,
}

impl MountMethod {
    fn of_this_process() -> MountMethod {
        if rustix::process::geteuid().is_root() { MountMethod::Privileged } else { MountMethod::Fusermount }
    }
}

/// Who may use a read-only mount.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadAccess {
    /// The user who mounts, as far as the modes of the files allow.
    Owner,
    /// The user who mounts, whatever the modes.
    OwnerUnchecked,
    /// All users, as far as the modes allow.
    Everyone,
}

impl ReadAccess {
    /// Its FUSE mount options.
    pub(crate) fn flags(self) -> &'static [&'static str] {
        match self {
            ReadAccess::Owner => &["default_permissions"],
            ReadAccess::OwnerUnchecked => &[],
            ReadAccess::Everyone => &["allow_other", "default_permissions"],
        }
    }
}

/// A new mount whose FUSE_INIT request has not been answered yet.
#[derive(Debug)]
pub struct Mounted {
    /// The FUSE device. Any process with a duplicate can read requests and write replies. Closing the last duplicate
    /// aborts the connection.
    pub device: OwnedFd,
    /// The mount point.
    pub place: MountPoint,
}

/// A mount that is ready to be served through the device.
#[derive(Debug)]
pub struct NewMount {
    /// See [`Mounted::device`].
    pub device: OwnedFd,
    /// The mount point.
    pub place: MountPoint,
    /// The result of the FUSE_INIT negotiation.
    pub agreed: NegotiatedInit,
}

/// [Mounts](mount), and [negotiates](crate::shake_hands) with the kernel. After an error nothing is mounted.
pub fn begin(dir: &Path, source: &str) -> Result<NewMount, MountError> {
    begin_as(dir, source, Features::default())
}

/// As [`begin`], with these features.
pub fn begin_as(dir: &Path, source: &str, features: Features) -> Result<NewMount, MountError> {
    begin_with_sync(dir, source, features, SyncMethod::AtClose).map(|(begun, _)| begun)
}

/// As [`begin_as`], but it mounts with [`mount_with_sync`].
pub fn begin_with_sync(
    dir: &Path,
    source: &str,
    features: Features,
    best: SyncMethod,
) -> Result<(NewMount, Option<OwnedFd>), MountError> {
    let (Mounted { device, place }, sync_device) = mount_with_sync(dir, source, best)?;
    match shake_hands_as(device.as_fd(), features) {
        Ok(agreed) => {
            let agreed = agreed.with_sync_file(sync_device.is_some());
            Ok((NewMount { device, place, agreed }, sync_device))
        }
        Err(error) => {
            place.give_up();
            Err(error.into())
        }
    }
}

/// The state of a mount in the mount table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MountState {
    /// The mount is visible at its mount point.
    There,
    /// Another filesystem is mounted over it.
    Covered,
    /// It was unmounted.
    Gone,
}

/// Identifies a mount by its path, its device number and its mount ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountPoint {
    /// The mount point as the mount table shows it.
    pub dir: PathBuf,
    /// The method by which the mount was created, which is also used to unmount it.
    pub way: MountMethod,
    /// The device number of the mount's superblock, as stat(2) reports it.
    pub dev: (u32, u32),
    /// The mount ID in the mount table.
    pub id: u64,
}

/// Checks that a volume can be mounted on `dir`: FUSE is available, and `dir` is a directory that has no mount or
/// only stale Holdfast mounts. Returns the path as the mount table will show it.
///
/// Changes nothing. Blocks for two seconds if a mount of Holdfast hangs there.
pub fn check_mount_point(dir: &Path) -> Result<PathBuf, MountError> {
    let dir = point::resolve(dir)?;
    drop(open_device()?); // fusermount3 also opens the device with its caller's permissions.
    point::has_dead(&dir)?;
    Ok(dir)
}

/// Mounts `source` on `dir`, replacing any stale Holdfast mounts there. Every access to the new mount blocks until
/// FUSE_INIT is answered.
pub fn mount(dir: &Path, source: &str) -> Result<Mounted, MountError> {
    mount_with_sync(dir, source, SyncMethod::AtClose).map(|(mounted, _)| mounted)
}

/// As [`mount`], prepared for the first method from `best` on that works here. For [`SyncMethod::Device`], it also returns the
/// FUSE device of the sync file, which must be kept and served with the mount.
///
/// The last unmount of a mount that [has a block device](MountPoint::has_block_device) waits for its server.
pub fn mount_with_sync(
    dir: &Path,
    source: &str,
    best: SyncMethod,
) -> Result<(Mounted, Option<OwnedFd>), MountError> {
    let dir = check_mount_point(dir)?;
    let way = MountMethod::of_this_process();
    if way == MountMethod::Privileged {
        match block::create(source, best) {
            Ok(Some((new, sync_device))) => {
                attach_or_replace(&dir, &new)?;
                return Ok((identify(new.device, dir, way)?, sync_device));
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(
                dir = %dir.display(),
                %error,
                "cannot mount with a loop device, through which sync would reach the mount; small files will be slower"
            ),
        }
    }
    let device = match way {
        MountMethod::Privileged => mount_or_replace(&dir, source)?,
        MountMethod::Fusermount => {
            point::clear(&dir, way, 0)?;
            fusermount::mount(&dir, source)?
        }
    };
    Ok((identify(device, dir, way)?, None))
}

/// As [`mount`], with the options `ro`, `nosuid` and `nodev`.
pub fn mount_read_only(dir: &Path, source: &str, access: ReadAccess) -> Result<Mounted, MountError> {
    let (dir, way) = (check_mount_point(dir)?, MountMethod::of_this_process());
    point::clear(&dir, way, 0)?;
    let device = match way {
        MountMethod::Privileged => privileged::mount_read_only(&dir, source, access)?,
        MountMethod::Fusermount => fusermount::mount_read_only(&dir, source, access)?,
    };
    identify(device, dir, way)
}

/// Finds a new mount in the mount table.
fn identify(device: OwnedFd, dir: PathBuf, way: MountMethod) -> Result<Mounted, MountError> {
    let at = system(&dir, "reading /proc/self/mountinfo");
    let row = rows()
        .map_err(at)?
        .into_iter()
        .rfind(|row| row.dir == dir && row.is_ours())
        .ok_or_else(|| at(io::Error::from(io::ErrorKind::NotFound)))?;
    Ok(Mounted { device, place: MountPoint { dir, way, dev: row.dev, id: row.id } })
}

/// Mounts as root.
fn mount_or_replace(dir: &Path, source: &str) -> Result<OwnedFd, MountError> {
    replace_stale(dir, || privileged::replace(dir, source))?
        .map_or_else(|| privileged::mount(dir, source), Ok)
}

fn attach_or_replace(dir: &Path, new: &Detached) -> Result<(), MountError> {
    replace_stale(dir, || new.replace(dir))?
        .map_or_else(|| new.attach(dir).map_err(system(dir, "move_mount(2)")), Ok)
}

/// Calls `replace` if a stale mount is on `dir`, so that it stays until the new mount is in place. Otherwise running applications
/// could write to the underlying directory. With `None`, nothing is mounted there.
fn replace_stale<T>(dir: &Path, replace: impl FnOnce() -> io::Result<T>) -> Result<Option<T>, MountError> {
    point::clear(dir, MountMethod::Privileged, 1)?;
    if point::has_dead(dir)? {
        match replace() {
            Ok(replaced) => {
                point::tell_detached(dir);
                return Ok(Some(replaced));
            }
            Err(error) => {
                tracing::debug!(dir = %dir.display(), %error, "cannot replace a stale mount in place")
            }
        }
        point::clear(dir, MountMethod::Privileged, 0)?;
    }
    Ok(None)
}

impl MountPoint {
    /// Whether the mount has the type `fuseblk`. Its device number is then that of its loop device.
    pub fn has_block_device(&self) -> bool {
        self.dev.0 != 0
    }

    /// Checks whether the mount still exists, and whether another mount covers it. The mount is identified by its
    /// device number, because its mount ID differs between mount namespaces, and so between containers.
    pub fn look(&self) -> io::Result<MountState> {
        let mut here =
            rows()?.into_iter().filter(|row| row.dir == self.dir).skip_while(|row| row.dev != self.dev);
        Ok(match (here.next(), here.next()) {
            (None, _) => MountState::Gone,
            (Some(_), None) => MountState::There,
            (Some(_), Some(_)) => MountState::Covered,
        })
    }

    /// Unmounts lazily (`umount -l`). Does nothing if the mount is gone, or is covered by another program's mount.
    pub fn detach(&self) -> io::Result<()> {
        match self.look()? {
            MountState::There => self.unmount(true),
            MountState::Covered | MountState::Gone => Ok(()),
        }
    }

    /// Detaches a mount that cannot be used; an error is only logged.
    pub fn give_up(&self) {
        let detached = match self.has_block_device() {
            true => privileged::abort_and_detach(&self.dir),
            false => self.unmount(true),
        };
        if let Err(error) = detached {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot detach a failed mount");
        }
    }

    /// Aborts the FUSE connection (`umount -f`). From then on, every call on any mount of this superblock fails with
    /// `ENOTCONN`. Needs root.
    pub fn abort(&self) -> io::Result<()> {
        privileged::abort(&self.dir)
    }

    /// Unmounts the topmost filesystem at this path. With `lazily`, it acts like `umount -l`.
    pub fn unmount(&self, lazily: bool) -> io::Result<()> {
        match self.way {
            MountMethod::Privileged => privileged::unmount(&self.dir, lazily),
            MountMethod::Fusermount => fusermount::unmount(&self.dir, lazily),
        }
    }
}

pub(crate) fn system(dir: &Path, call: &'static str) -> impl Fn(io::Error) -> MountError + Copy {
    move |source| MountError::System { dir: dir.to_path_buf(), call, source }
}

pub(crate) fn open_device() -> Result<OwnedFd, MountError> {
    use rustix::fs::{Mode, OFlags, open};
    use rustix::io::Errno;
    open(DEVICE, OFlags::RDWR | OFlags::CLOEXEC, Mode::empty())
        .map_err(|error| match error {
            Errno::ACCESS => MountError::DeviceRefused,
            error => MountError::NoFuseDevice(error.into()),
        })
        .and_then(|device| is_fuse(device.as_fd()).map(|()| device))
}

/// Checks that `device` is the FUSE device. A container with its own /dev may have another file at that path.
fn is_fuse(device: BorrowedFd<'_>) -> Result<(), MountError> {
    use rustix::fs::{FileType, fstat, major, minor};
    let found = fstat(device).map_err(|error| MountError::NoFuseDevice(error.into()))?;
    let number = (major(found.st_rdev), minor(found.st_rdev));
    if FileType::from_raw_mode(found.st_mode) == FileType::CharacterDevice && number == DEVICE_NUMBER {
        Ok(())
    } else {
        Err(MountError::NoFuseDevice(io::Error::other("it is not the FUSE device")))
    }
}

#[cfg(test)]
mod tests {
    use super::is_fuse;
    use std::os::fd::AsFd;

    #[test]
    fn another_file_in_the_devices_place_is_told_from_it() {
        let null = std::fs::File::open("/dev/null").expect("opened");
        let refusal = is_fuse(null.as_fd()).expect_err("is another device").to_string();
        assert!(refusal.contains("not the FUSE device"), "{refusal}");
        let file = tempfile::tempfile().expect("a file");
        assert!(is_fuse(file.as_fd()).is_err());
    }
}
