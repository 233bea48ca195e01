//! A filesystem of fuser's own kind, mounted as a volume is: same mount options, same FUSE_INIT, as many threads.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use fuse_mount::{MountError, MountPoint, MountState, Mounted};
use fuser::{Filesystem, InitFlags, KernelConfig};

/// As many as read the requests of a volume's mount.
const THREADS: usize = 2;

/// Mounts it on `dir`, and serves it until it is unmounted or the process ends. Its `init` has to call [`agree`].
pub(super) fn start(filesystem: impl Filesystem, dir: &Path, source: &str) -> Result<MountPoint, MountError> {
    let Mounted { device, place } = fuse_mount::mount(dir, source)?;
    match serve(filesystem, device) {
        Ok(()) => Ok(place),
        Err(error) => {
            place.give_up();
            Err(MountError::Handshake(error))
        }
    }
}

fn serve(filesystem: impl Filesystem, device: OwnedFd) -> io::Result<()> {
    let mut options = fuser::Config::default();
    options.n_threads = Some(THREADS);
    options.clone_fd = false; // a closed clone takes its requests with it
    // Access to the mount is checked by the kernel (allow_other or the owner alone).
    let session = fuser::Session::from_fd(filesystem, device, fuser::SessionACL::All, options)?;
    // Why it ends is not told: the process that measures sees it by the calls that fail.
    std::thread::Builder::new().name("fuser".to_string()).spawn(move || session.run().ok())?;
    Ok(())
}

/// Unmounts it, or detaches it if it is in use.
pub(super) fn stop(place: &MountPoint) -> io::Result<()> {
    match place.look()? {
        MountState::There => place.unmount(false).or_else(|_| place.detach()),
        MountState::Covered | MountState::Gone => Ok(()),
    }
}

/// Fills in the same answer to FUSE_INIT as a volume's mount gives; an error if the kernel is too old.
pub(super) fn agree(config: &mut KernelConfig) -> io::Result<()> {
    config.add_capabilities(InitFlags::from_bits_retain(fuse_mount::NEEDED)).map_err(|lacking| {
        let text = format!("the kernel's FUSE lacks {lacking:?}; use Linux 5.10 or later");
        io::Error::new(io::ErrorKind::Unsupported, text)
    })?;
    let offered = InitFlags::from_bits_retain(fuse_mount::WANTED) & config.capabilities();
    if config.add_capabilities(offered).is_err() {
        return Err(io::Error::other("cannot enable a FUSE capability that the kernel offers"));
    }
    let out_of_range = |_| io::Error::other("a FUSE connection limit is out of range");
    config.set_max_write(fuse_mount::TRANSFER_MAX).map_err(out_of_range)?;
    config
        .set_max_background(fuse_mount::BACKGROUND_MAX)
        .map_err(|_| io::Error::other("the number of background requests is out of range"))?;
    config
        .set_congestion_threshold(fuse_mount::CONGESTED_FROM)
        .map_err(|_| io::Error::other("the congestion threshold is out of range"))?;
    Ok(())
}
