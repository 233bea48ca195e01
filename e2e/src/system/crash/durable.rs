//! A writer that uses every interface for durable writes: each call, sync flag and cache mode that an application may
//! trust.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering;

use anyhow::Context;
use random::{Random, content};
use tooling::{setup, shell, tree};

use super::model::between;
use super::writer::{Signals, sync_folder};
use crate::harness::child::OwnedChild;

/// The program that does the calls.
const SOURCE: &str = include_str!("durable.c");

/// Files that one writer takes in turn. What was written last to each is at risk if it was acknowledged too early: the next write
/// to a file would make it durable.
const FILES: usize = 16;
/// A file is emptied when it is longer.
const FILE_LEN_MAX: usize = 512 << 10;
/// Of most writes, and of one in [`LARGE_ONE_IN`].
const SMALL_MAX: u64 = 16 << 10;
const LARGE_MAX: u64 = 200 << 10;
const LARGE_ONE_IN: u64 = 16;
const PAGE: usize = 4096;

/// The calls that write. The numbers are those of durable.c, here and below.
const CALLERS: [&str; 4] = ["pwrite", "pwritev2", "libaio", "io_uring"];
const MMAP: u32 = 4;
/// The flags and calls that make it durable.
const SYNCS: [&str; 6] = ["O_DSYNC", "O_SYNC", "RWF_DSYNC", "RWF_SYNC", "fdatasync", "fsync"];

/// One way to write durably.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Way {
    caller: u32,
    sync: u32,
    direct: bool,
    extends: bool,
}

impl Way {
    /// All of them.
    pub fn all() -> impl Iterator<Item = Way> {
        let calls =
            (0..CALLERS.len() as u32).flat_map(|caller| {
                // pwrite(2) has no flags.
                let syncs = (0..SYNCS.len() as u32).filter(move |sync| caller > 0 || !matches!(sync, 2 | 3));
                syncs.flat_map(move |sync| {
                    [(false, false), (false, true), (true, false), (true, true)]
                        .map(|(direct, extends)| Way { caller, sync, direct, extends })
                })
            });
        calls.chain([Way { caller: MMAP, sync: 0, direct: false, extends: false }])
    }
}

impl fmt::Display for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.caller == MMAP {
            return write!(f, "msync");
        }
        let cache = if self.direct { ", O_DIRECT" } else { "" };
        let extends = if self.extends { ", extending" } else { "" };
        write!(f, "{} {}{cache}{extends}", CALLERS[self.caller as usize], SYNCS[self.sync as usize])
    }
}

/// How many writes of each way were acknowledged.
pub type Acknowledged = BTreeMap<Way, u64>;

/// The files, and what was acknowledged of them.
pub struct Durable {
    paths: Vec<PathBuf>,
    random: Random,
    bytes: Vec<Vec<u8>>,
    /// How each was written last.
    last: Vec<Option<Way>>,
    in_flight: Option<InFlight>,
    /// How many writes were acknowledged, by way.
    pub acknowledged: Acknowledged,
    /// Whether it also writes through shared mappings.
    pub maps: bool,
}

/// A change that was not acknowledged.
struct InFlight {
    file: usize,
    /// What the file holds once it has taken effect.
    after: Vec<u8>,
    way: Way,
}

impl Durable {
    /// Makes empty files in `folder` and syncs their names.
    pub fn new(folder: &Path, number: u64, seed: u64) -> anyhow::Result<Durable> {
        let paths: Vec<PathBuf> =
            (0..FILES).map(|file| folder.join(format!("durable-{number}-{file}"))).collect();
        for path in &paths {
            File::create_new(path).context("make a file for durable writes")?;
        }
        sync_folder(folder).context("sync their folder")?;
        let (random, bytes) = (Random::new(seed ^ number), vec![Vec::new(); FILES]);
        let last = vec![None; FILES];
        Ok(Durable {
            paths,
            random,
            bytes,
            last,
            in_flight: None,
            acknowledged: Acknowledged::new(),
            maps: true,
        })
    }

    /// Writes until an error. One that comes before the crash is returned.
    pub fn run(&mut self, signals: &Signals) -> anyhow::Result<()> {
        match self.write(signals) {
            Err(_) if signals.crashing.load(Ordering::Acquire) => Ok(()),
            Err(error) => {
                signals.failed.store(true, Ordering::Release);
                let way = self.in_flight.as_ref().map_or("a first one".into(), |write| write.way.to_string());
                Err(error).context(format!("write durably ({way})"))
            }
            Ok(()) => Ok(()),
        }
    }

    fn write(&mut self, signals: &Signals) -> anyhow::Result<()> {
        let mut caller = Caller::start(&self.paths)?;
        let ways: Vec<Way> = Way::all().filter(|way| self.maps || way.caller != MMAP).collect();
        for file in (0..FILES).cycle() {
            if signals.crashing.load(Ordering::Acquire) {
                break;
            }
            let way = ways[self.random.below(ways.len() as u64) as usize];
            if self.bytes[file].len() > FILE_LEN_MAX {
                self.in_flight = Some(InFlight { file, after: Vec::new(), way });
                let emptied = File::options().write(true).open(&self.paths[file]);
                emptied.and_then(|file| file.set_len(0).and_then(|()| file.sync_all()))?;
                self.bytes[file].clear();
            }
            let Some((at, data)) = self.choose(file, way) else { continue };
            let mut after = self.bytes[file].clone();
            after.resize(after.len().max(at + data.len()), 0);
            after[at..at + data.len()].copy_from_slice(&data);
            self.in_flight = Some(InFlight { file, after, way });
            caller.write(way, file, at, &data)?;
            if let Some(InFlight { after, .. }) = self.in_flight.take() {
                self.bytes[file] = after;
            }
            self.last[file] = Some(way);
            *self.acknowledged.entry(way).or_default() += 1;
            signals.syncs.fetch_add(1, Ordering::Release);
        }
        Ok(())
    }

    /// Where and what; `None` if there is nothing to overwrite yet.
    fn choose(&mut self, file: usize, way: Way) -> Option<(usize, Vec<u8>)> {
        let most = if self.random.below(LARGE_ONE_IN) == 0 { LARGE_MAX } else { SMALL_MAX };
        // O_DIRECT is for whole pages.
        let unit = if way.direct { PAGE } else { 1 };
        let len = (1 + self.random.below(most) as usize).next_multiple_of(unit);
        let old = self.bytes[file].len();
        let (at, len) = match way.extends {
            true => (old.next_multiple_of(unit), len),
            false => {
                let len = len.min(old / unit * unit);
                let at = self.random.below(((old - len) / unit) as u64 + 1) as usize * unit;
                (at, len)
            }
        };
        (len > 0).then(|| (at, content(self.random.draw(), len)))
    }

    /// Everything that was acknowledged is there; of the write in flight there may be a part.
    pub fn check(&mut self) -> anyhow::Result<()> {
        let in_flight = self.in_flight.take();
        for (file, (path, bytes)) in self.paths.iter().zip(&mut self.bytes).enumerate() {
            let found = fs::read(path).context("read a file of durable writes")?;
            let after =
                in_flight.as_ref().filter(|write| write.file == file).map_or(&*bytes, |write| &write.after);
            between(&found, bytes, after).with_context(|| {
                let last = self.last[file].map_or(String::new(), |way| format!(" (the last write: {way})"));
                format!("{} is not what was acknowledged{last}", path.display())
            })?;
            *bytes = found;
        }
        Ok(())
    }
}

/// The program that does the calls.
struct Caller(OwnedChild);

impl Caller {
    fn start(paths: &[PathBuf]) -> anyhow::Result<Caller> {
        let child = OwnedChild::spawn(
            Command::new(program()?).args(paths).stdin(Stdio::piped()).stdout(Stdio::piped()),
        )?;
        Ok(Caller(child))
    }

    /// Returns when the write is said to be durable.
    fn write(&mut self, way: Way, file: usize, at: usize, data: &[u8]) -> anyhow::Result<()> {
        let child = &mut *self.0;
        let (to, from) = (child.stdin.as_mut(), child.stdout.as_mut());
        let (to, from) = (to.context("it has an input")?, from.context("it has an output")?);
        let numbers = [way.caller, way.sync, u32::from(way.direct), file as u32];
        let mut order: Vec<u8> = numbers.iter().flat_map(|number| number.to_ne_bytes()).collect();
        order.extend([data.len() as u64, at as u64].map(u64::to_ne_bytes).concat());
        order.extend_from_slice(data);
        to.write_all(&order).context("give an order")?;
        let mut answer = [0; 4];
        from.read_exact(&mut answer).context("hear of a write")?;
        match i32::from_ne_bytes(answer) {
            0 => Ok(()),
            errno => Err(io::Error::from_raw_os_error(errno).into()),
        }
    }
}

/// The program; built at its first use.
fn program() -> anyhow::Result<PathBuf> {
    use std::sync::OnceLock;
    static BUILT: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let built = BUILT.get_or_init(|| build().map_err(|error| format!("{error:#}")));
    built.clone().map_err(anyhow::Error::msg)
}

fn build() -> anyhow::Result<PathBuf> {
    let folder = tree::target().join("tools");
    let _lock = setup::lock("durable")?;
    let (source, partial, program) =
        (folder.join("durable.c"), folder.join("durable-partial"), folder.join("durable"));
    fs::write(&source, SOURCE).context("write the source")?;
    let mut compiler = Command::new("cc");
    compiler.args(["-O2", "-Wall", "-Wextra", "-Werror", "-o"]).arg(&partial).arg(&source);
    shell::read(&mut compiler).context("build the program that writes durably")?;
    // Another suite may start the program at any moment, and must never find it half written.
    fs::rename(&partial, &program).context("install the program that writes durably")?;
    Ok(program)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::atomic::Ordering;

    use super::{Durable, Way};
    use crate::system::crash::writer::Signals;

    #[test]
    fn every_way_writes_what_is_noted_and_a_lost_write_is_found() {
        let folder = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).expect("a folder on a disk");
        let mut durable = Durable::new(folder.path(), 0, 3).expect("made");
        let signals = Signals::default();
        std::thread::scope(|scope| {
            let running = scope.spawn(|| durable.run(&signals));
            while signals.syncs.load(Ordering::Acquire) < 1500 && !signals.failed.load(Ordering::Acquire) {
                std::thread::yield_now();
            }
            signals.crashing.store(true, Ordering::Release);
            running.join().expect("it does not panic").expect("every way is known here");
        });
        let missing: Vec<String> = Way::all()
            .filter(|way| !durable.acknowledged.contains_key(way))
            .map(|way| way.to_string())
            .collect();
        assert!(missing.is_empty(), "not written: {missing:?}");
        durable.check().expect("the file is as noted");
        let written =
            durable.bytes.iter().position(|bytes| !bytes.is_empty()).expect("something was written");
        let last = durable.bytes[written].len() - 1;
        let file = std::fs::File::options().write(true).open(&durable.paths[written]).expect("open");
        file.write_all_at(&[0], last as u64).expect("written");
        durable.check().expect_err("a byte is lost");
    }
}
