//! The work of each row: the rows of `holdfast bench`, and what applications do with files that another node has written.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use ::bench::{Row, Scale};
use anyhow::{Context, ensure};
use rustix::fs::{Advice, fadvise};
use tooling::shell;

use crate::harness::probe;
use crate::system::coherence::each;

/// One row. Every figure is a rate, so more is better.
#[derive(Clone, Copy)]
pub struct Workload {
    /// Its name for `--only`.
    pub name: &'static str,
    /// What it does.
    pub title: &'static str,
    /// The unit of its rate.
    pub unit: &'static str,
    prepare: Option<Step<()>>,
    measure: Step<f64>,
}

/// Work in a directory.
type Step<T> = fn(&Path, &Scale) -> anyhow::Result<T>;

pub const CREATE: Workload = Workload {
    name: "create",
    title: "create an empty file",
    unit: "/s",
    prepare: None,
    measure: |dir, scale| Ok(row("create")?.rate_in(dir, scale)?),
};

pub const UNTAR: Workload = Workload {
    name: "untar",
    title: "unpack a source tree",
    unit: "files/s",
    prepare: None,
    measure: |dir, scale| Ok(row("untar")?.rate_in(dir, scale)?),
};

pub const SMALL_APPENDS: Workload = Workload {
    name: "small-appends",
    title: "100-byte appends + one fsync",
    unit: "/s",
    prepare: None,
    measure: small_appends,
};

pub const APPEND: Workload = Workload {
    name: "append",
    title: "4 KiB append + fsync",
    unit: "/s",
    prepare: None,
    measure: |dir, scale| Ok(row("append")?.rate_in(dir, scale)?),
};

pub const STREAM: Workload = Workload {
    name: "big-file",
    title: "one large file + one fsync",
    unit: "MB/s",
    prepare: None,
    measure: |dir, scale| Ok(row("big-file")?.rate_in(dir, scale)?),
};

pub const STAT: Workload = Workload {
    name: "stat",
    title: "stat of a cached file",
    unit: "/s",
    prepare: Some(|dir, scale| Ok(row("stat")?.prepare_in(dir, scale)?)),
    measure: |dir, scale| Ok(row("stat")?.rate_in(dir, scale)?),
};

pub const WARM_READ: Workload = Workload {
    name: "sequential-read",
    title: "warm sequential read",
    unit: "MB/s",
    prepare: Some(|dir, scale| write_file(dir, scale.read_bytes)),
    measure: |dir, scale| Ok(row("sequential-read")?.rate_in(dir, scale)?),
};

pub const COLD_READ: Workload = Workload {
    name: "cold-sequential-read",
    title: "first sequential read",
    unit: "MB/s",
    prepare: Some(|dir, scale| write_file(dir, scale.read_bytes)),
    measure: |dir, scale| read_at_once(dir, 1, scale.read_bytes),
};

pub const READERS: Workload = Workload {
    name: "readers",
    title: "twelve readers of a new 30 MiB file",
    unit: "MB/s",
    prepare: Some(|dir, _| write_file(dir, MODEL_BYTES)),
    measure: |dir, _| read_at_once(dir, 12, MODEL_BYTES),
};

pub const LIST: Workload = Workload {
    name: "list",
    title: "a second `ls -l`",
    unit: "entries/s",
    prepare: Some(|dir, scale| Ok(row("list")?.prepare_in(dir, scale)?)),
    measure: list,
};

pub const PYTHON: Workload = Workload {
    name: "python",
    title: "imports of a second Python start",
    unit: "modules/s",
    prepare: Some(install_package),
    measure: |dir, _| import_package(dir).and_then(|_| import_package(dir)),
};

pub const LINES: Workload = Workload {
    name: "lines",
    title: "read by lines in bash",
    unit: "lines/s",
    prepare: Some(|dir, _| write_synced(&dir.join("lines"), &LINE.repeat(LINE_COUNT))),
    measure: read_lines,
};

/// All workloads.
pub const ALL: [Workload; 12] =
    [CREATE, UNTAR, SMALL_APPENDS, APPEND, STREAM, STAT, WARM_READ, COLD_READ, READERS, LIST, PYTHON, LINES];

const MODEL_BYTES: u64 = 30 << 20;
const MODULES: usize = 100;
const LINE_COUNT: usize = 2_000;

/// A line of a log.
const LINE: [u8; 100] = {
    let mut line = [b'x'; 100];
    line[99] = b'\n';
    line
};

impl Workload {
    /// Whether it works on files that exist before it is timed.
    pub fn prepares(&self) -> bool {
        self.prepare.is_some()
    }

    /// Creates those files in an empty directory.
    pub fn prepare(&self, dir: &Path, scale: &Scale) -> anyhow::Result<()> {
        self.prepare.map_or(Ok(()), |prepare| prepare(dir, scale))
    }

    /// Returns the rate of one round.
    pub fn measure(&self, dir: &Path, scale: &Scale) -> anyhow::Result<f64> {
        (self.measure)(dir, scale)
    }
}

fn row(name: &str) -> anyhow::Result<&'static Row> {
    ::bench::rows().iter().find(|row| row.name == name).with_context(|| format!("there is no row {name}"))
}

/// Times the work, and returns `count` per second.
fn rate(count: f64, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    let began = Instant::now();
    work()?;
    Ok(count / began.elapsed().as_secs_f64())
}

fn write_synced(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let mut file = File::create_new(path)?;
    Ok(file.write_all(bytes).and_then(|()| file.sync_all())?)
}

/// Writes the `file` that the row `sequential-read` expects, without reading it. Its pages are dropped, so that every subject
/// fills its page cache by reading.
fn write_file(dir: &Path, len: u64) -> anyhow::Result<()> {
    let (chunk, mut file) = (random::content(1, 1 << 20), File::create_new(dir.join("file"))?);
    (0..len >> 20).try_for_each(|_| file.write_all(&chunk))?;
    file.sync_all()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}

/// The rate of all readers together. Each reads the whole file as cat(1) does.
fn read_at_once(dir: &Path, readers: usize, len: u64) -> anyhow::Result<f64> {
    let read = |_| {
        let (mut file, mut buffer, mut total) = (File::open(dir.join("file"))?, vec![0; 128 << 10], 0);
        while let count @ 1.. = file.read(&mut buffer)? {
            total += count as u64;
        }
        ensure!(total == len, "read {total} bytes, expected {len}");
        Ok(())
    };
    rate(readers as f64 * len as f64 / 1e6, || each(0..readers, read))
}

fn small_appends(dir: &Path, scale: &Scale) -> anyhow::Result<f64> {
    let count = 10 * scale.names;
    let mut log = File::options().append(true).create_new(true).open(dir.join("log"))?;
    rate(count as f64, || {
        (0..count).try_for_each(|_| log.write_all(&LINE))?;
        Ok(log.sync_all()?)
    })
}

/// The real program, because it also asks for each file's ACL and security label.
fn list(dir: &Path, scale: &Scale) -> anyhow::Result<f64> {
    let list = || {
        let text = shell::read(Command::new("ls").arg("-l").arg(dir))?;
        let entries = text.lines().filter(|line| line.starts_with('-')).count() as u64;
        ensure!(entries == scale.listed, "listed {entries} entries, expected {}", scale.listed);
        Ok(())
    };
    list()?;
    rate(scale.listed as f64, list)
}

/// Writes a package, and imports it once to compile it.
fn install_package(dir: &Path, _: &Scale) -> anyhow::Result<()> {
    let package = dir.join("package");
    fs::create_dir(&package)?;
    let module: String = (0..100).map(|number| format!("def f{number}(x): return x + {number}\n")).collect();
    let mut imports = String::new();
    for number in 0..MODULES {
        fs::write(package.join(format!("m{number}.py")), &module)?;
        imports.push_str(&format!("from . import m{number}\n"));
    }
    fs::write(package.join("__init__.py"), imports)?;
    import_package(dir).map(drop)
}

/// Modules per second, without the start of the interpreter.
fn import_package(dir: &Path) -> anyhow::Result<f64> {
    let script = "import sys, time; sys.path.insert(0, sys.argv[1]); began = time.monotonic(); import package; \
                  print(time.monotonic() - began)";
    let seconds = shell::read(Command::new(probe::PYTHON).args(["-I", "-c", script]).arg(dir))?;
    Ok(MODULES as f64 / seconds.trim().parse::<f64>().context("read Python's time")?)
}

/// bash reads a block for each line, and seeks back to the end of the line.
fn read_lines(dir: &Path, _: &Scale) -> anyhow::Result<f64> {
    let script = "count=0; while read -r line; do count=$((count + 1)); done <\"$0\"; echo $count";
    rate(LINE_COUNT as f64, || {
        let count = shell::read(Command::new("bash").args(["-c", script]).arg(dir.join("lines")))?;
        ensure!(count.trim() == LINE_COUNT.to_string(), "read {} lines, expected {LINE_COUNT}", count.trim());
        Ok(())
    })
}
