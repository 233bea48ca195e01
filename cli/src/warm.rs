//! `holdfast cache warm`: asks the mounts to cache files, with the caller's own permissions.

mod walk;

use std::collections::HashSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IsTerminal};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use clock::{Clock, SystemClock};
use fuse_mount::{Row, WarmError};
use parking_lot::Mutex;
use serde::Serialize;
use types::{ByteSize, Nanos};

use self::walk::{Visitor, Walk};
use crate::args::WarmArgs;
use crate::output::print_line;
use crate::progress::StatusLine;
use crate::server::print_json;
use crate::text::count;

/// How often the progress is shown on a terminal, and in a log.
const SHOWN_EVERY: Duration = Duration::from_millis(500);
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// How many unreadable paths are named.
const NAMED_MAX: u64 = 10;

/// What has been done so far; the output of `--json`.
#[derive(Clone, Copy, Default, Serialize)]
struct Totals {
    /// The files that were opened, and their sizes.
    files: u64,
    bytes: u64,
    /// The stored bytes that were not cached before.
    fetched_bytes: u64,
    /// The part of `bytes` that is not known to be cached.
    uncached_bytes: u64,
    failed_paths: u64,
    seconds: f64,
}

struct Warming {
    walk: Walk,
    /// The device numbers of the Holdfast mounts.
    devices: HashSet<u64>,
    began: Nanos,
    line: StatusLine,
    totals: Mutex<Totals>,
    /// The hashes of the paths that could not be read.
    failed: Mutex<HashSet<u64>>,
    hasher: RandomState,
    /// The first error that affects all files.
    fatal: Mutex<Option<anyhow::Error>>,
}

/// Succeeds if all data of the paths is in the cache.
pub fn run(args: &WarmArgs) -> anyhow::Result<()> {
    let (start, began) = (Instant::now(), SystemClock::new().now());
    let mounts = fuse_mount::rows().context("cannot read the mount table in /proc")?;
    let device = |row: &Row| rustix::fs::makedev(row.dev.0, row.dev.1);
    let devices = mounts.iter().filter(|row| row.is_ours()).map(device).collect();
    let roots = args.paths.iter().map(|path| check(path, &devices)).collect::<anyhow::Result<_>>()?;
    let warming = Warming {
        walk: Walk::new(roots),
        devices,
        began,
        line: StatusLine::start(),
        totals: Mutex::default(),
        failed: Mutex::default(),
        hasher: RandomState::new(),
        fatal: Mutex::default(),
    };
    warming.run(args.jobs)?;
    let Warming { line, totals, fatal, .. } = warming;
    drop(line);
    let totals = Totals { seconds: start.elapsed().as_millis() as f64 / 1e3, ..totals.into_inner() };
    if args.json {
        print_json(&totals)?;
    }
    if let Some(error) = fatal.into_inner() {
        return Err(error);
    }
    let failed = totals.failed_paths;
    ensure!(failed == 0, "{} could not be read; everything else is cached", count(failed, "path"));
    if !args.json {
        let (files, bytes, fetched) =
            (count(totals.files, "file"), ByteSize(totals.bytes), ByteSize(totals.fetched_bytes));
        print_line(format_args!("Cached {files}, {bytes}, in {:.1} s; fetched {fetched}.", totals.seconds))?;
    }
    Ok(())
}

/// Checks that a path can be cached, and returns its canonical form.
fn check(path: &Path, devices: &HashSet<u64>) -> anyhow::Result<PathBuf> {
    let name = path.display();
    let cannot_open = || format!("cannot open {name}");
    let about = path.metadata().with_context(cannot_open)?;
    ensure!(
        devices.contains(&about.dev()),
        "{name} is not in a Holdfast mount; run this command where the volume is mounted"
    );
    ensure!(about.is_dir() || about.is_file(), "{name} is neither a file nor a directory");
    let file = File::open(path).with_context(cannot_open)?;
    fuse_mount::warm(&file, 0, 0, Nanos::default()).map_err(|error| explain(path, error))?;
    path.canonicalize().with_context(cannot_open)
}

fn explain(path: &Path, error: WarmError) -> anyhow::Error {
    let why = match error {
        WarmError::Unsupported => "this node's Holdfast client is too old to have a read cache; upgrade it",
        WarmError::NoCache => {
            "this node has no read cache; set the chart value cluster.client.readCache.size, or start `holdfast up` with \
             --read-cache"
        }
        WarmError::KeptOut => {
            "its volume has the option readCache: false; change that with `holdfast volume set VOLUME --read-cache true`"
        }
        WarmError::NoRoom => {
            "the data does not fit into this node's read cache, which also leaves 20% of its filesystem free; warm \
             fewer files, delete old data with `holdfast cache drop`, or give the cache more space or, for small \
             files, the client more memory"
        }
        WarmError::Unavailable => {
            "the disk of this node's read cache is missing, has failed or does not respond; `holdfast doctor` shows more"
        }
        WarmError::Read(error) => return anyhow!("cannot cache {}: {error}", path.display()),
    };
    anyhow!("cannot cache {}: {why}", path.display())
}

impl Warming {
    /// Runs the walk on `jobs` threads, or on as many as the container's limit allows, and shows its progress.
    fn run(&self, jobs: u16) -> anyhow::Result<()> {
        let (running, ended) = mpsc::channel::<()>();
        std::thread::scope(|scope| {
            for number in 0..jobs {
                let running = running.clone();
                let work = move || {
                    self.walk.work(self);
                    drop(running);
                };
                if let (0, Err(error)) = (number, std::thread::Builder::new().spawn_scoped(scope, work)) {
                    return Err(error).context("cannot start a thread");
                }
            }
            drop(running);
            let is_terminal = io::stderr().is_terminal();
            let interval = if is_terminal { SHOWN_EVERY } else { LOGGED_EVERY };
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let Totals { files, bytes, uncached_bytes, fetched_bytes, .. } = *self.totals.lock();
                let (cached, fetched) = (ByteSize(bytes - uncached_bytes), ByteSize(fetched_bytes));
                let text = format!("{cached} of {} cached so far; fetched {fetched}", count(files, "file"));
                if is_terminal { self.line.show(&text) } else { self.line.note(&text) }
            }
            Ok(())
        })
    }
}

impl Visitor for Warming {
    fn enters(&self, device: u64) -> bool {
        self.devices.contains(&device)
    }

    fn file(&self, size: u64) {
        let mut totals = self.totals.lock();
        totals.files += 1;
        totals.bytes = totals.bytes.saturating_add(size);
        totals.uncached_bytes = totals.uncached_bytes.saturating_add(size);
    }

    fn piece(&self, path: &Path, file: &File, range: Range<u64>, hole_end: u64) {
        match fuse_mount::warm(file, range.start, range.end - range.start, self.began) {
            Ok(fetched) => {
                let mut totals = self.totals.lock();
                totals.fetched_bytes += fetched;
                totals.uncached_bytes = totals.uncached_bytes.saturating_sub(hole_end - range.start);
            }
            Err(WarmError::Read(error)) => self.failed(path, &error),
            Err(error) => {
                self.walk.stop();
                self.fatal.lock().get_or_insert_with(|| explain(path, error));
            }
        }
    }

    fn failed(&self, path: &Path, error: &io::Error) {
        // It was deleted during the walk.
        if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::StaleNetworkFileHandle) {
            return;
        }
        // Several pieces of one file may fail.
        if !self.failed.lock().insert(self.hasher.hash_one(path)) {
            return;
        }
        let mut totals = self.totals.lock();
        totals.failed_paths += 1;
        if totals.failed_paths <= NAMED_MAX {
            self.line.note(&format!("cannot read {}: {error}", path.display()));
        }
    }
}
