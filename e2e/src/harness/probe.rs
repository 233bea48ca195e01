//! A child process that keeps files open and mapped, and makes system calls on request.
//!
//! The test process cannot do that itself. A failed page fault would kill it, and each program that it starts would close its
//! descriptors, which waits for the mount and writes dirty pages back.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use super::wait::until;

/// The interpreter of the Debian package, which starts faster than a version manager's wrapper.
pub const PYTHON: &str = "/usr/bin/python3";

/// A length that reads to the end of a file.
pub const TO_THE_END: usize = 1 << 30;

/// A call that takes longer than this hangs.
const HUNG_AFTER: Timespec = Timespec { tv_sec: 90, tv_nsec: 0 };

/// How long a killed probe is waited for. A probe that is stuck in a call ends with its mount.
const END_WITHIN: Duration = Duration::from_secs(10);

/// How a file is opened.
#[derive(Clone, Copy, Debug)]
pub enum Access {
    /// `O_RDONLY`.
    ReadOnly,
    /// `O_RDWR | O_CREAT`.
    ReadWrite,
    /// `O_WRONLY | O_APPEND`.
    Append,
}

/// A file that a probe has open.
#[derive(Clone, Copy, Debug)]
pub struct Handle(u64);

/// A request. Ranges are an offset and a length in bytes. Numbers are returned as 8 bytes in little-endian order.
#[derive(Clone, Copy)]
pub enum Call<'a> {
    /// Returns the size from stat(2).
    Stat(&'a Path),
    /// Returns the sorted names of a directory, with newlines between them.
    List(&'a Path),
    /// Opens, reads and closes a file.
    Cat(&'a Path),
    /// Unmaps and closes the file.
    Close(Handle),
    /// Returns the size from fstat(2).
    Fstat(Handle),
    /// Returns a range from pread(2).
    Read(Handle, usize, usize),
    /// Returns a range from sendfile(2).
    Sendfile(Handle, usize, usize),
    /// pwrite(2). A short write is an error.
    Write(Handle, usize, &'a [u8]),
    /// write(2). A short write is an error.
    Append(Handle, &'a [u8]),
    /// ftruncate(2).
    Truncate(Handle, usize),
    /// fsync(2).
    Fsync(Handle),
    /// Maps so many bytes with `MAP_SHARED`; writable if the descriptor is.
    Map(Handle, usize),
    /// Returns a range of the mapping.
    Load(Handle, usize, usize),
    /// Stores into the mapping, without msync(2).
    Store(Handle, usize, &'a [u8]),
    /// Increments the first number of the mapping under a lock, `flock` or `fcntl`, and returns the new value.
    Increment(Handle, &'static str),
    /// Locks the whole file exclusively with `flock` or `fcntl`, and waits for that.
    Lock(Handle, &'static str),
    /// The same without waiting.
    TryLock(Handle, &'static str),
    /// Releases such a lock.
    Unlock(Handle, &'static str),
}

impl<'a> Call<'a> {
    /// The name, the arguments with tabs between them, and the payload.
    fn encode(self) -> (&'static str, String, &'a [u8]) {
        let range = |Handle(file), offset, len| format!("{file}\t{offset}\t{len}");
        match self {
            Call::Stat(path) => ("stat", path.display().to_string(), &[]),
            Call::List(path) => ("list", path.display().to_string(), &[]),
            Call::Cat(path) => ("cat", path.display().to_string(), &[]),
            Call::Close(Handle(file)) => ("close", file.to_string(), &[]),
            Call::Fstat(Handle(file)) => ("fstat", file.to_string(), &[]),
            Call::Read(file, offset, len) => ("read", range(file, offset, len), &[]),
            Call::Sendfile(file, offset, len) => ("sendfile", range(file, offset, len), &[]),
            Call::Write(Handle(file), offset, bytes) => ("write", format!("{file}\t{offset}"), bytes),
            Call::Append(Handle(file), bytes) => ("append", file.to_string(), bytes),
            Call::Truncate(Handle(file), len) => ("truncate", format!("{file}\t{len}"), &[]),
            Call::Fsync(Handle(file)) => ("fsync", file.to_string(), &[]),
            Call::Map(Handle(file), len) => ("map", format!("{file}\t{len}"), &[]),
            Call::Load(file, offset, len) => ("load", range(file, offset, len), &[]),
            Call::Store(Handle(file), offset, bytes) => ("store", format!("{file}\t{offset}"), bytes),
            Call::Increment(Handle(file), lock) => ("increment", format!("{file}\t{lock}"), &[]),
            Call::Lock(Handle(file), lock) => ("lock", format!("{file}\t{lock}"), &[]),
            Call::TryLock(Handle(file), lock) => ("trylock", format!("{file}\t{lock}"), &[]),
            Call::Unlock(Handle(file), lock) => ("unlock", format!("{file}\t{lock}"), &[]),
        }
    }
}

/// The process. It is killed when this is dropped.
pub struct Probe {
    child: Child,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    /// The last request, for error messages.
    last: String,
    opened: u64,
    longest: Duration,
}

impl Probe {
    /// Starts a probe without open files.
    pub fn start() -> anyhow::Result<Probe> {
        let mut python = Command::new(PYTHON);
        python.args(["-I", "-S", "-c", include_str!("probe.py")]);
        let mut child =
            python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("start Python")?;
        let requests = child.stdin.take().context("the probe has no input")?;
        let replies = BufReader::new(child.stdout.take().context("the probe has no output")?);
        Ok(Probe { child, requests, replies, last: String::new(), opened: 0, longest: Duration::ZERO })
    }

    /// Opens a file.
    pub fn open(&mut self, path: &Path, access: Access) -> anyhow::Result<Handle> {
        self.opened += 1;
        self.send("open", &format!("{}\t{access:?}\t{}", self.opened, path.display()), &[])?;
        self.succeed().map(|_| Handle(self.opened))
    }

    /// Makes a call that must succeed, and returns its result.
    pub fn call(&mut self, call: Call<'_>) -> anyhow::Result<Vec<u8>> {
        self.begin(call)?;
        let result = self.succeed()?;
        if let Call::Write(_, _, bytes) | Call::Append(_, bytes) = call {
            ensure!(result == encoded(bytes.len()), "`{}` was a short write", self.last);
        }
        Ok(result)
    }

    /// Like [`Probe::call`], for a result that is a number.
    pub fn number(&mut self, call: Call<'_>) -> anyhow::Result<u64> {
        let result = self.call(call)?;
        let bytes = result.as_slice().try_into();
        bytes
            .map(u64::from_le_bytes)
            .with_context(|| format!("`{}` returned {} bytes", self.last, result.len()))
    }

    /// Starts a call without waiting for it. [`Probe::finish`] must follow.
    pub fn begin(&mut self, call: Call<'_>) -> anyhow::Result<()> {
        let (name, arguments, payload) = call.encode();
        self.send(name, &arguments, payload)
    }

    /// Waits for the result of the call. The outer error means that the probe died or hangs.
    pub fn finish(&mut self) -> anyhow::Result<Result<Vec<u8>, Errno>> {
        let mut output = [PollFd::new(self.replies.get_ref(), PollFlags::IN)];
        let ready = rustix::io::retry_on_intr(|| poll(&mut output, Some(&HUNG_AFTER)))?;
        ensure!(ready > 0, "`{}` did not return within {} s", self.last, HUNG_AFTER.tv_sec);
        let mut line = String::new();
        self.replies.read_line(&mut line).context("read the probe's reply")?;
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
        let [errno, micros, len] = numbers[..] else {
            bail!("the probe died in `{}`: {}", self.last, self.child.wait()?);
        };
        let mut result = vec![0; len as usize];
        self.replies.read_exact(&mut result).context("read the probe's reply")?;
        self.longest = self.longest.max(Duration::from_micros(micros));
        Ok(if errno == 0 { Ok(result) } else { Err(Errno::from_raw_os_error(errno as i32)) })
    }

    /// The duration of the longest call so far.
    pub fn longest(&self) -> Duration {
        self.longest
    }

    fn send(&mut self, name: &str, arguments: &str, payload: &[u8]) -> anyhow::Result<()> {
        self.last = format!("{name} {}", arguments.replace('\t', " "));
        let request = [format!("{name}\t{}\t{arguments}\n", payload.len()).as_bytes(), payload].concat();
        self.requests.write_all(&request).with_context(|| format!("send `{}` to the probe", self.last))
    }

    fn succeed(&mut self) -> anyhow::Result<Vec<u8>> {
        self.finish()?.with_context(|| format!("`{}` failed", self.last))
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = until(END_WITHIN, "the probe ended", || Ok(self.child.try_wait()?.is_some()));
    }
}

/// A number as a probe returns it.
pub fn encoded(number: usize) -> Vec<u8> {
    (number as u64).to_le_bytes().to_vec()
}

/// Describes how a result differs from the expected one, if it does.
pub fn difference(found: &[u8], expected: &[u8]) -> Option<String> {
    if found == expected {
        return None;
    }
    if let (Ok(found), Ok(expected)) = (found.try_into(), expected.try_into()) {
        return Some(format!("{} instead of {}", u64::from_le_bytes(found), u64::from_le_bytes(expected)));
    }
    let equal = found.iter().zip(expected).take_while(|(found, expected)| found == expected).count();
    Some(format!("{} bytes where {} were expected; the first {equal} are equal", found.len(), expected.len()))
}
