//! An asynchronous write, which completes after its system call has returned (io_submit(2)).
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

const PWRITE: u16 = 1;

/// `struct iocb` of linux/aio_abi.h.
#[repr(C)]
#[derive(Default)]
struct Block {
    data: u64,
    key: u32,
    rw_flags: u32,
    opcode: u16,
    priority: u16,
    file: u32,
    buffer: u64,
    bytes: u64,
    offset: i64,
    reserved: u64,
    flags: u32,
    result: u32,
}

/// `struct io_event`.
#[repr(C)]
#[derive(Default)]
struct Event {
    data: u64,
    object: u64,
    result: i64,
    result2: i64,
}

/// An asynchronous write in progress. Its buffer stays borrowed until it completes.
pub struct Write<'a> {
    context: libc::c_ulong,
    _bytes: &'a [u8],
}

impl<'a> Write<'a> {
    pub fn begin(file: &File, bytes: &'a [u8], offset: u64) -> io::Result<Write<'a>> {
        let mut context: libc::c_ulong = 0;
        let block = Block {
            opcode: PWRITE,
            file: file.as_raw_fd() as u32,
            buffer: bytes.as_ptr().addr() as u64,
            bytes: bytes.len() as u64,
            offset: offset as i64,
            ..Block::default()
        };
        let blocks = [&raw const block];
        // SAFETY: the kernel fills in `context`, and reads the one block. The bytes are borrowed for as long as it may read them:
        // `end` waits for that, and so does io_destroy(2) when this is dropped.
        unsafe {
            check(libc::syscall(libc::SYS_io_setup, 1, &raw mut context))?;
            let write = Write { context, _bytes: bytes };
            check(libc::syscall(libc::SYS_io_submit, context, 1, blocks.as_ptr()))?;
            Ok(write)
        }
    }

    /// Waits for the write to complete, and returns the number of bytes written.
    pub fn end(self) -> io::Result<i64> {
        let mut event = Event::default();
        // SAFETY: the kernel writes one event.
        check(unsafe {
            let none = std::ptr::null::<libc::timespec>();
            libc::syscall(libc::SYS_io_getevents, self.context, 1, 1, &raw mut event, none)
        })?;
        if event.result < 0 {
            Err(io::Error::from_raw_os_error(-event.result as i32))
        } else {
            Ok(event.result)
        }
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        // SAFETY: this value owns the AIO context, which is not used again.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
