//! The ioctls of linux/loop.h; see loop(4).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

const FLAG_READ_ONLY: u32 = 1;
const FLAG_AUTOCLEAR: u32 = 4;
const FLAG_DIRECT_IO: u32 = 16;
const NAME_SIZE: usize = 64;

const SET_STATUS64: u32 = 0x4C04;
const GET_STATUS64: u32 = 0x4C05;
const CONFIGURE: u32 = 0x4C0A;

/// The requests whose argument is a number.
#[derive(Clone, Copy)]
pub(crate) enum Command {
    Clear = 0x4C01,
    SetCapacity = 0x4C07,
    SetDirectIo = 0x4C08,
    Add = 0x4C80,
    Remove = 0x4C81,
    /// `BLKFLSBUF` of linux/fs.h.
    FlushBuffers = 0x1261,
}

/// `struct loop_info64`.
#[repr(C)]
struct Info {
    /// `lo_device`, `lo_inode`, `lo_rdevice` and `lo_offset`.
    head: [u64; 4],
    size_limit: u64,
    /// `lo_number`, `lo_encrypt_type` and `lo_encrypt_key_size`.
    middle: [u32; 3],
    flags: u32,
    file_name: [u8; NAME_SIZE],
    /// `lo_crypt_name`, `lo_encrypt_key` and `lo_init`.
    tail: [u64; 14],
}

/// `struct loop_config`.
#[repr(C)]
struct Config {
    fd: u32,
    block_size: u32,
    info: Info,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<Info>() == 232 && size_of::<Config>() == 304);

const NO_INFO: Info =
    Info { head: [0; 4], size_limit: 0, middle: [0; 3], flags: 0, file_name: [0; NAME_SIZE], tail: [0; 14] };

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

pub(crate) fn send(device: &File, command: Command, argument: u32) -> io::Result<()> {
    // SAFETY: none of these requests treats its argument as an address.
    #[allow(unsafe_code)]
    check(unsafe { libc::ioctl(device.as_raw_fd(), command as _, libc::c_ulong::from(argument)) })
}

/// Binds `backing` with direct I/O, and without autoclear or a partition scan.
pub(crate) fn configure(
    device: &File,
    backing: &File,
    name: &Path,
    size_limit: u64,
    is_read_only: bool,
) -> io::Result<()> {
    let flags = FLAG_DIRECT_IO | if is_read_only { FLAG_READ_ONLY } else { 0 };
    let mut info = Info { size_limit, flags, ..NO_INFO };
    // The name is only a hint for people, and its end says the most.
    let name = name.as_os_str().as_bytes();
    let name = &name[name.len().saturating_sub(NAME_SIZE - 1)..];
    info.file_name[..name.len()].copy_from_slice(name);
    bind(device, backing, info)
}

/// Binds `backing` until the device's last close.
pub(crate) fn configure_transient(device: &File, backing: &File, is_direct: bool) -> io::Result<()> {
    let flags = FLAG_AUTOCLEAR | if is_direct { FLAG_DIRECT_IO } else { 0 };
    bind(device, backing, Info { flags, ..NO_INFO })
}

fn bind(device: &File, backing: &File, info: Info) -> io::Result<()> {
    let (fd, block_size) = (backing.as_raw_fd() as u32, types::block::SECTOR as u32);
    let config = Config { fd, block_size, info, reserved: [0; 8] };
    // SAFETY: the kernel reads one `struct loop_config`, which has the layout of `Config`.
    #[allow(unsafe_code)]
    check(unsafe { libc::ioctl(device.as_raw_fd(), CONFIGURE as _, &raw const config) })
}

/// Cancels a deferred [`Command::Clear`]. Calls the filesystem of the backing file.
pub(crate) fn cancel_clear(device: &File) -> io::Result<()> {
    let mut info = NO_INFO;
    // SAFETY: the kernel writes one `struct loop_info64`, which has the layout of `Info`. Any bytes are a valid `Info`.
    #[allow(unsafe_code)]
    check(unsafe { libc::ioctl(device.as_raw_fd(), GET_STATUS64 as _, &raw mut info) })?;
    info.flags &= !FLAG_AUTOCLEAR;
    // SAFETY: the kernel reads one `struct loop_info64`.
    #[allow(unsafe_code)]
    check(unsafe { libc::ioctl(device.as_raw_fd(), SET_STATUS64 as _, &raw const info) })
}

/// Writes the dirty pages of a device, and waits for them. Unlike fsync(2), it sends no flush request.
pub(crate) fn write_back(device: &File) -> io::Result<()> {
    let flags =
        libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: sync_file_range(2) takes no address.
    #[allow(unsafe_code)]
    check(unsafe { libc::sync_file_range(device.as_raw_fd(), 0, 0, flags) })
}
