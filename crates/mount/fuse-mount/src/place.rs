//! Mount and unmount of a FUSE filesystem.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use crate::init::{Agreed, Features, InitError, shake_hands_as};
use crate::table::rows;
use crate::{fusermount, point, privileged};

/// The type that the mount table shows; the kernel takes what is behind the dot as a subtype.
pub(crate) const FSTYPE: &str = "fuse.holdfast";

/// The device behind every FUSE mount.
const DEVICE: &str = "/dev/fuse";

/// Its number on every Linux.
const DEVICE_NUMBER: (u32, u32) = (10, 229);

/// Why a volume cannot be mounted.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The mount point does not exist.
    #[error("the mount point {} does not exist; create it with: mkdir -p {}", .0.display(), .0.display())]
    NoMountPoint(PathBuf),
    /// The mount point is no directory.
    #[error("the mount point {} is not a directory; choose a directory", .0.display())]
    NotADirectory(PathBuf),
    /// Something is mounted there.
    #[error("{} is in use: {what} is mounted there; unmount it or choose another directory", .dir.display())]
    Busy {
        /// The mount point.
        dir: PathBuf,
        /// Type and source of what is there.
        what: String,
    },
    /// A mount of Holdfast is there that hangs: its process neither answers nor is dead.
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
    /// This user has no permission for it.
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
    /// A user's mounts need the set-uid helper.
    #[error("mounting without root requires fusermount3; install the fuse3 package, or run as root")]
    NoFusermount(#[source] io::Error),
    /// The set-uid helper refused.
    #[error("fusermount3 could not mount {}: {message}", .dir.display())]
    Fusermount {
        /// The mount point.
        dir: PathBuf,
        /// What it said.
        message: String,
    },
    /// The FUSE_INIT negotiation failed.
    #[error(transparent)]
    Init(#[from] InitError),
    /// A library could not begin the protocol.
    #[error("cannot initialize the FUSE connection")]
    Handshake(#[source] io::Error),
    /// Another system call failed.
    #[error("cannot mount {}: {call} failed", .dir.display())]
    System {
        /// The mount point.
        dir: PathBuf,
        /// What failed.
        call: &'static str,
        /// How.
        #[source]
        source: io::Error,
    },
}

/// How a mount was made, and so how it is unmounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// mount(2) and umount2(2).
    Privileged,
    /// fusermount3.
    Fusermount,
}

impl Way {
    fn of_this_process() -> Way {
        if rustix::process::geteuid().is_root() { Way::Privileged } else { Way::Fusermount }
    }
}

/// A mount in the table.
#[derive(Debug)]
pub struct Mounted {
    /// The FUSE device: each process with a copy can read requests and write replies. The mount dies with the last copy.
    pub device: OwnedFd,
    /// Where it is.
    pub place: MountPoint,
}

/// A mount that is ready to be served through the device.
#[derive(Debug)]
pub struct Begun {
    /// See [`Mounted::device`].
    pub device: OwnedFd,
    /// Where it is.
    pub place: MountPoint,
    /// The result of the FUSE_INIT negotiation.
    pub agreed: Agreed,
}

/// [Mounts](mount), and [negotiates](crate::shake_hands) with the kernel. After an error nothing is mounted.
pub fn begin(dir: &Path, source: &str) -> Result<Begun, MountError> {
    begin_as(dir, source, Features::default())
}

/// As [`begin`], with these features.
pub fn begin_as(dir: &Path, source: &str, features: Features) -> Result<Begun, MountError> {
    let Mounted { device, place } = mount(dir, source)?;
    match shake_hands_as(device.as_fd(), features) {
        Ok(agreed) => Ok(Begun { device, place, agreed }),
        Err(error) => {
            place.give_up();
            Err(error.into())
        }
    }
}

/// The state of a mount in the mount table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Look {
    /// It is there.
    There,
    /// Something else is mounted over it.
    Covered,
    /// It was unmounted.
    Gone,
}

/// Where a mount is, and which one it is there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountPoint {
    /// The mount point as the mount table shows it.
    pub dir: PathBuf,
    /// How it is unmounted.
    pub way: Way,
    /// The number of its superblock, as stat(2) has it.
    pub dev: (u32, u32),
    /// The number of the mount.
    pub id: u64,
}

/// Checks that a volume can be mounted on `dir`: it is a directory with nothing mounted on it but dead mounts of Holdfast, and
/// there is FUSE. Returns its path as the mount table will show it.
///
/// Changes nothing. Blocks for two seconds if a mount of Holdfast hangs there.
pub fn check_mount_point(dir: &Path) -> Result<PathBuf, MountError> {
    let dir = point::resolve(dir)?;
    drop(open_device()?); // fusermount3 opens it with its caller's rights
    point::has_dead(&dir)?;
    Ok(dir)
}

/// Mounts `source` on `dir`, in the place of dead mounts of ours that are there. FUSE_INIT is not answered yet: every access to the
/// mount waits for that.
pub fn mount(dir: &Path, source: &str) -> Result<Mounted, MountError> {
    let dir = check_mount_point(dir)?;
    let way = Way::of_this_process();
    let device = match way {
        Way::Privileged => mount_or_replace(&dir, source)?,
        Way::Fusermount => {
            point::clear(&dir, way, 0)?;
            fusermount::mount(&dir, source)?
        }
    };
    let at = system(&dir, "reading /proc/self/mountinfo");
    let row = rows()
        .map_err(at)?
        .into_iter()
        .rfind(|row| row.dir == dir && row.fstype == FSTYPE)
        .ok_or_else(|| at(io::Error::from(io::ErrorKind::NotFound)))?;
    Ok(Mounted { device, place: MountPoint { dir, way, dev: row.dev, id: row.id } })
}

/// A dead mount stays until there is another one: applications that go on would write to the directory below.
fn mount_or_replace(dir: &Path, source: &str) -> Result<OwnedFd, MountError> {
    point::clear(dir, Way::Privileged, 1)?;
    if point::has_dead(dir)? {
        match privileged::replace(dir, source) {
            Ok(device) => {
                point::tell_detached(dir);
                return Ok(device);
            }
            Err(error) => {
                tracing::debug!(dir = %dir.display(), %error, "cannot replace a stale mount in place")
            }
        }
        point::clear(dir, Way::Privileged, 0)?;
    }
    privileged::mount(dir, source)
}

impl MountPoint {
    /// Whether the mount is still in the table, and whether anything is mounted over it. It is identified by its superblock: in another
    /// mount namespace, as each container has one, the mount has another number.
    pub fn look(&self) -> io::Result<Look> {
        let mut here =
            rows()?.into_iter().filter(|row| row.dir == self.dir).skip_while(|row| row.dev != self.dev);
        Ok(match (here.next(), here.next()) {
            (None, _) => Look::Gone,
            (Some(_), None) => Look::There,
            (Some(_), Some(_)) => Look::Covered,
        })
    }

    /// umount -l, unless it is gone or something else is mounted over it: that belongs to another program.
    pub fn detach(&self) -> io::Result<()> {
        match self.look()? {
            Look::There => self.unmount(true),
            Look::Covered | Look::Gone => Ok(()),
        }
    }

    /// Detaches a mount that cannot be used; an error is only logged.
    pub fn give_up(&self) {
        if let Err(error) = self.unmount(true) {
            tracing::warn!(dir = %self.dir.display(), %error, "cannot detach a failed mount");
        }
    }

    /// umount -f: ends the connection to the kernel. Every call on this mount, and on others of its superblock, is `ENOTCONN`
    /// from then on. Needs root.
    pub fn abort(&self) -> io::Result<()> {
        privileged::abort(&self.dir)
    }

    /// umount(8), or with `lazily` umount -l, of whatever is on top there.
    pub fn unmount(&self, lazily: bool) -> io::Result<()> {
        match self.way {
            Way::Privileged => privileged::unmount(&self.dir, lazily),
            Way::Fusermount => fusermount::unmount(&self.dir, lazily),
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

/// Checks the device number: a container with a /dev of its own may have another file there.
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
