//! The life of one device: choosing its number, attaching, resizing and detaching it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FileType, makedev};

use crate::ioctl::{self, Command};
use crate::{LoopError, nodes, settings, sysfs};

/// The numbers of our devices. Other programs take the lowest free number, so they rarely get one of these. The upper end
/// is valid with any value of the module's parameter `max_part`.
const NUMBERS: Range<u32> = 1000..4096;

/// Tags are larger than any file, and within the kernel's limit of 2^63.
const TAGS: Range<u64> = 1 << 62..1 << 63;

/// The unit of sizes in sysfs.
const SYSFS_SECTOR: u64 = 512;

/// How often a detach checks whether the device was closed.
const POLL: Duration = Duration::from_millis(10);

/// How long udev may keep an unbound device open. It probes the device after each change.
const PROBED_WITHIN: Duration = Duration::from_secs(1);

/// The identity of a loop device. Every method that changes a bound device first checks its tag.
///
/// Methods that open the device may block while the backing file's filesystem does not answer, because the last close
/// writes the dirty pages back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoopDevice {
    /// The N of `/dev/loopN`.
    pub number: u32,
    /// The size limit that identifies this use of the number.
    pub tag: u64,
}

impl LoopDevice {
    /// Picks an unused number and a new tag, without creating anything.
    pub fn choose() -> Result<LoopDevice, LoopError> {
        let random = || getrandom::u64().map_err(|_| LoopError::NoNumber);
        let tag = TAGS.start + random()? % (TAGS.end - TAGS.start) / SYSFS_SECTOR * SYSFS_SECTOR;
        let first = NUMBERS.start + random()? as u32 % (NUMBERS.end - NUMBERS.start);
        let numbers = (first..NUMBERS.end).chain(NUMBERS.start..first);
        let mut devices = numbers.map(|number| LoopDevice { number, tag });
        devices.find(|device| !device.sysfs().exists()).ok_or(LoopError::NoNumber)
    }

    /// Creates the device, and binds it to the file at `path`.
    ///
    /// # Errors
    /// [`LoopError::Taken`] if another process was first; choose again.
    pub fn attach(self, path: &Path, is_read_only: bool) -> Result<(), LoopError> {
        let mut options = File::options();
        options.read(true).write(!is_read_only).custom_flags(libc::O_DIRECT | libc::O_NOFOLLOW);
        let backing = options.open(path).map_err(LoopError::BackingFile)?;
        match ioctl::send(&nodes::control()?, Command::Add, self.number) {
            Err(error) if is(&error, &[libc::EEXIST]) => return Err(LoopError::Taken(self.number)),
            added => added.map_err(self.failed("create"))?,
        }
        let attached = self.bind(&backing, path, is_read_only).and_then(|()| {
            // The kernel silently turns discard off if statfs(2) of the file fails at this moment.
            if !is_read_only && self.attribute("queue/discard_max_hw_bytes")? == Some(0) {
                return Err(LoopError::NoDiscard(self.number));
            }
            self.prepare()
        });
        if attached.as_ref().is_err_and(|error| !matches!(error, LoopError::Taken(_))) {
            // The first error says more than one of the cleanup.
            let _ = self.detach(PROBED_WITHIN);
        }
        attached
    }

    pub(crate) fn bind(self, backing: &File, name: &Path, is_read_only: bool) -> Result<(), LoopError> {
        let open = |node| File::options().read(true).write(true).open(node);
        let device = self.make_node().and_then(open);
        match device.and_then(|device| ioctl::configure(&device, backing, name, self.tag, is_read_only)) {
            // A new device is free for anyone to bind or to remove.
            Err(error) if is(&error, &[libc::EBUSY, libc::ENXIO, libc::ENOENT]) => {
                Err(LoopError::Taken(self.number))
            }
            Err(error) if is(&error, &[libc::EINVAL, libc::ENOTTY]) => Err(LoopError::OldKernel),
            bound => bound.map_err(self.failed("configure")),
        }
    }

    /// Makes an attached device ready for use: cancels a deferred detach, checks direct I/O, and applies the settings.
    pub fn prepare(self) -> Result<(), LoopError> {
        let device = self.open()?;
        if self.is_on("loop/autoclear")? {
            ioctl::cancel_clear(&device).map_err(self.failed("keep"))?;
        }
        self.use_direct_io(&device)?;
        settings::apply(&self.sysfs());
        Ok(())
    }

    /// LOOP_CONFIGURE silently falls back to buffered I/O.
    pub(crate) fn use_direct_io(self, device: &File) -> Result<(), LoopError> {
        if !self.is_on("loop/dio")? && ioctl::send(device, Command::SetDirectIo, 1).is_err() {
            return Err(LoopError::NoDirectIo(self.number));
        }
        Ok(())
    }

    /// Whether the device is bound and has the tag. Never blocks.
    pub fn is_attached(self) -> Result<bool, LoopError> {
        Ok(TAGS.contains(&self.tag) && self.attribute("loop/sizelimit")? == Some(self.tag))
    }

    /// The size in bytes. Never blocks.
    pub fn size(self) -> Result<u64, LoopError> {
        Ok(self.attribute("size")?.ok_or(LoopError::Gone(self.number))? * SYSFS_SECTOR)
    }

    /// The name of the device, such as `loop1000`.
    pub fn name(self) -> String {
        format!("loop{}", self.number)
    }

    /// The path of the device's node, which is created if it is missing.
    pub fn node(self) -> Result<PathBuf, LoopError> {
        self.make_node().map_err(self.failed("create the node"))
    }

    /// Gives the device the size that the kernel last saw of its file.
    pub fn refresh_size(self) -> Result<(), LoopError> {
        ioctl::send(&self.open()?, Command::SetCapacity, 0).map_err(self.failed("resize"))
    }

    /// Writes the device's dirty pages to its file, without making them durable.
    pub fn write_back(self) -> Result<(), LoopError> {
        ioctl::write_back(&self.open()?).map_err(self.failed("write the dirty pages of"))
    }

    /// Writes the device's dirty pages to its file, and drops the clean ones.
    pub fn drop_cache(self) -> Result<(), LoopError> {
        ioctl::send(&self.open()?, Command::FlushBuffers, 0).map_err(self.failed("drop the cache of"))
    }

    /// Unbinds the device if it has the tag, and removes it unless someone else uses it by then. Idempotent.
    ///
    /// # Errors
    /// [`LoopError::Held`] if it is still open after `patience`.
    pub fn detach(self, patience: Duration) -> Result<(), LoopError> {
        match self.open() {
            Err(LoopError::Gone(_)) => {}
            device => match ioctl::send(&device?, Command::Clear, 0) {
                Err(error) if is(&error, &[libc::ENXIO]) => {}
                cleared => cleared.map_err(self.failed("detach"))?,
            },
        }
        let deadline = Instant::now() + patience;
        while self.is_attached()? {
            if Instant::now() >= deadline {
                return Err(self.held());
            }
            std::thread::sleep(POLL);
        }
        self.remove()
    }

    /// Removes the device, unless it is bound. The kernel refuses that atomically.
    fn remove(self) -> Result<(), LoopError> {
        let deadline = Instant::now() + PROBED_WITHIN;
        // A device that is being unbound briefly has a limit of zero.
        while NUMBERS.contains(&self.number)
            && self.sysfs().exists()
            && self.attribute("loop/sizelimit")?.is_none_or(|limit| limit == 0 || limit == self.tag)
        {
            match ioctl::send(&nodes::control()?, Command::Remove, self.number) {
                Err(error) if is(&error, &[libc::EBUSY]) => {}
                Err(error) if is(&error, &[libc::ENODEV]) => break,
                removed => return removed.map_err(self.failed("remove")),
            }
            if Instant::now() >= deadline {
                // An open device without a file may yet get the tag, from a process that was killed while it attached it.
                return match self.attribute("loop/sizelimit")? {
                    Some(limit) if limit != self.tag => Ok(()),
                    _ => Err(self.held()),
                };
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Opens the device if it has the tag. An open device cannot be unbound, so the check holds until the close.
    fn open(self) -> Result<File, LoopError> {
        // Also before the open, which could create a missing device or delay its owner's detach.
        if self.is_attached()? {
            match self.make_node().and_then(File::open) {
                Ok(device) if self.is_attached()? => return Ok(device),
                Err(error) if !is(&error, &[libc::ENXIO, libc::ENOENT]) => {
                    return Err(self.failed("open")(error));
                }
                _ => {}
            }
        }
        Err(LoopError::Gone(self.number))
    }

    pub(crate) fn make_node(self) -> io::Result<PathBuf> {
        let number = sysfs::attribute(self.name(), "dev")?;
        let parsed = number.split_once(':');
        let parsed =
            parsed.and_then(|(major, minor)| Some(makedev(major.parse().ok()?, minor.parse().ok()?)));
        let path = Path::new("/dev").join(self.name());
        nodes::make(&path, FileType::BlockDevice, parsed.ok_or(io::ErrorKind::InvalidData)?)?;
        Ok(path)
    }

    /// The error that names the block devices on top of this one or its partitions.
    fn held(self) -> LoopError {
        let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let partitions =
            list(self.sysfs()).map(|entry| entry.path()).filter(|dir| dir.join("start").exists());
        let holders = partitions.chain([self.sysfs()]).flat_map(|dir| list(dir.join("holders")));
        let name = |holder: std::fs::DirEntry| match std::fs::read_to_string(holder.path().join("dm/name")) {
            Ok(name) => format!("/dev/mapper/{}", name.trim()),
            Err(_) => format!("/dev/{}", holder.file_name().display()),
        };
        LoopError::Held { number: self.number, holders: holders.map(name).collect() }
    }

    pub(crate) fn sysfs(self) -> PathBuf {
        sysfs::dir(self.name())
    }

    /// A numeric attribute in sysfs, or `None` if it is not there. Those below `loop` exist only while the device is bound.
    fn attribute(self, name: &str) -> Result<Option<u64>, LoopError> {
        match sysfs::attribute(self.name(), name) {
            Err(error) if is(&error, &[libc::ENOENT, libc::ENODEV]) => Ok(None),
            text => Ok(text.map_err(self.failed("read the attributes of"))?.parse().ok()),
        }
    }

    fn is_on(self, name: &str) -> Result<bool, LoopError> {
        Ok(self.attribute(name)? == Some(1))
    }

    pub(crate) fn failed(self, action: &'static str) -> impl Fn(io::Error) -> LoopError {
        move |source| LoopError::System { action, number: self.number, source }
    }
}

pub(crate) fn is(error: &io::Error, errnos: &[i32]) -> bool {
    error.raw_os_error().is_some_and(|errno| errnos.contains(&errno))
}
