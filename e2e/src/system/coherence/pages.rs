//! Access paths that use the page cache: read-only descriptors that stay open, sendfile(2) and shared mappings.
//!
//! No test calls fsync(2) or msync(2), or opens a file again to see a change.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use random::{Random, content};

use super::{Args, Longest, each, folder, work::done};
use crate::harness::probe::{Access, Call, Handle, Probe, TO_THE_END, difference, encoded};
use crate::harness::wait::until;

const PAGE: usize = 4096;

/// The part of a file that is mapped or sent without a preceding fstat(2). It is never truncated, because page faults and
/// sendfile(2) rely on the size that the kernel saw last.
const FIXED: usize = 40 * PAGE;

/// The most changes of one file. An inode that is recalled often counts as contended, so new files take other paths than old ones.
const CHANGES_MAX: u64 = 30;

/// The most violations that an error lists.
const LISTED_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    Overwrite,
    Append,
    Truncate,
    Store,
}

#[derive(Clone, Copy, Debug)]
enum Look {
    Read,
    Size,
    /// The whole file, after fstat(2), as a web server sends it.
    SendAll,
    Sendfile,
    /// Through the mapping of the read-only descriptor.
    Load,
    /// Through the writable mapping, if the mount has one.
    LoadWritable,
}

/// What a test does with its files.
struct Plan {
    name: &'static str,
    /// No file is shorter.
    min_len: usize,
    changes: &'static [Change],
    looks: &'static [Look],
}

/// Read-only descriptors show the overwrites, appends and truncates of other mounts.
pub fn descriptors(args: &Args) -> anyhow::Result<()> {
    let changes = &[Change::Overwrite, Change::Append, Change::Truncate];
    let looks = &[Look::Read, Look::Read, Look::Size, Look::SendAll];
    in_turns(args, &Plan { name: "descriptors", min_len: 0, changes, looks })
}

/// sendfile(2) alone shows the overwrites of other mounts.
pub fn sendfile(args: &Args) -> anyhow::Result<()> {
    let (changes, looks) = (&[Change::Overwrite], &[Look::Sendfile]);
    in_turns(args, &Plan { name: "sendfile", min_len: FIXED, changes, looks })
}

/// Loads show the writes and stores of other mounts, and reads show their stores.
pub fn mappings(args: &Args) -> anyhow::Result<()> {
    let changes = &[Change::Store, Change::Store, Change::Overwrite, Change::Append, Change::Truncate];
    let looks = &[Look::Load, Look::Load, Look::LoadWritable, Look::Read, Look::Sendfile];
    in_turns(args, &Plan { name: "mappings", min_len: FIXED, changes, looks })
}

/// One mount's view of a file.
struct View<'a> {
    probe: &'a mut Probe,
    path: PathBuf,
    reader: Handle,
    /// A writable mapping. It is created by the first store and sometimes closed, so that some mounts only read.
    mapping: Option<Handle>,
}

impl<'a> View<'a> {
    /// Opens the file and fills the page cache.
    fn open(probe: &'a mut Probe, path: PathBuf, is_mapped: bool) -> anyhow::Result<View<'a>> {
        let reader = probe.open(&path, Access::ReadOnly)?;
        probe.call(Call::Read(reader, 0, TO_THE_END))?;
        if is_mapped {
            probe.call(Call::Map(reader, FIXED))?;
            probe.call(Call::Load(reader, 0, FIXED))?;
        }
        Ok(View { probe, path, reader, mapping: None })
    }

    /// Changes the file and the model. Returns a description, and a descriptor that the caller closes later.
    fn change(
        &mut self,
        change: Change,
        plan: &Plan,
        model: &mut Vec<u8>,
        random: &mut Random,
    ) -> anyhow::Result<(String, Option<Handle>)> {
        let most = random.pick(&[100, 2 * PAGE, FIXED / 2]);
        let bytes = content(random.draw(), 1 + below(random, most));
        let offset = match change {
            Change::Overwrite => below(random, (model.len() + 1).saturating_sub(bytes.len())),
            Change::Append => model.len(),
            Change::Truncate => plan.min_len + below(random, 2 * most),
            Change::Store => below(random, FIXED + 1 - bytes.len()),
        };
        let file = match (change, self.mapping) {
            (Change::Store, Some(mapping)) => mapping,
            (Change::Append, _) => self.probe.open(&self.path, Access::Append)?,
            _ => self.probe.open(&self.path, Access::ReadWrite)?,
        };
        if change == Change::Store && self.mapping.replace(file).is_none() {
            self.probe.call(Call::Map(file, FIXED))?;
        }
        self.probe.call(match change {
            Change::Overwrite => Call::Write(file, offset, &bytes),
            Change::Append => Call::Append(file, &bytes),
            Change::Truncate => Call::Truncate(file, offset),
            Change::Store => Call::Store(file, offset, &bytes),
        })?;
        if change == Change::Truncate {
            model.resize(offset, 0);
            return Ok((format!("Truncate to {offset}"), Some(file)));
        }
        let end = offset + bytes.len();
        model.resize(model.len().max(end), 0);
        model[offset..end].copy_from_slice(&bytes);
        let to_close = match change {
            Change::Store => self.mapping.take_if(|_| random.percent(30)),
            _ => Some(file),
        };
        Ok((format!("{change:?} of {offset}..{end}"), to_close))
    }

    /// Returns how the file differs from the model, if it does.
    fn look(&mut self, look: Look, model: &[u8]) -> anyhow::Result<Option<String>> {
        let (reader, size) = (self.reader, encoded(model.len()));
        let (call, expected) = match look {
            Look::Read => (Call::Read(reader, 0, TO_THE_END), model),
            Look::Size => (Call::Fstat(reader), &size[..]),
            Look::SendAll => {
                self.probe.call(Call::Fstat(reader))?;
                (Call::Sendfile(reader, 0, TO_THE_END), model)
            }
            Look::Sendfile => (Call::Sendfile(reader, 0, FIXED), &model[..FIXED]),
            Look::Load => (Call::Load(reader, 0, FIXED), &model[..FIXED]),
            Look::LoadWritable => (Call::Load(self.mapping.unwrap_or(reader), 0, FIXED), &model[..FIXED]),
        };
        Ok(difference(&self.probe.call(call)?, expected))
    }

    fn close(self) -> anyhow::Result<()> {
        let mut files = self.mapping.into_iter().chain([self.reader]);
        files.try_for_each(|file| self.probe.call(Call::Close(file)).map(drop))
    }
}

/// A number below `end`, or 0 if `end` is 0.
fn below(random: &mut Random, end: usize) -> usize {
    random.below(end.max(1) as u64) as usize
}

/// One mount at a time changes a file, and others compare it with a model.
fn in_turns(args: &Args, plan: &Plan) -> anyhow::Result<()> {
    let dirs = folder(args, plan.name)?;
    let mut probes = dirs.iter().map(|_| Probe::start()).collect::<anyhow::Result<Vec<_>>>()?;
    let (mut random, mut violations) = (Random::new(args.seed), Vec::new());
    let changes = args.repeats(20, 500..=20_000);
    let mut left = changes;
    while left > 0 {
        let count = left.min(1 + random.below(CHANGES_MAX));
        let name = format!("file-{left}");
        let paths: Vec<PathBuf> = dirs.iter().map(|dir| dir.join(&name)).collect();
        let found = one_file(plan, &paths, &mut probes, count, &mut random).with_context(|| name.clone())?;
        violations.extend(found.into_iter().map(|violation| format!("{name}: {violation}")));
        left -= count;
    }
    let longest = Longest::default();
    probes.into_iter().for_each(|probe| longest.note(probe.longest()));
    report(args, &dirs, &format!("{changes} changes under {}", plan.name), &violations, &longest)
}

/// Changes a new file `count` times, and returns the violations.
fn one_file(
    plan: &Plan,
    paths: &[PathBuf],
    probes: &mut [Probe],
    count: u64,
    random: &mut Random,
) -> anyhow::Result<Vec<String>> {
    let mut model = content(random.draw(), plan.min_len + below(random, 4 * PAGE));
    fs::write(&paths[below(random, paths.len())], &model).context("create the file")?;
    let is_mapped = plan.changes.contains(&Change::Store);
    let views = probes.iter_mut().zip(paths).map(|(probe, path)| View::open(probe, path.clone(), is_mapped));
    let mut views = views.collect::<anyhow::Result<Vec<_>>>()?;
    let mut violations = Vec::new();
    for step in 0..count {
        let writer = below(random, views.len());
        let (change, to_close) = views[writer].change(random.pick(plan.changes), plan, &mut model, random)?;
        // Without a look, the next change meets unflushed data. The last change is checked on every mount.
        let looks = if step + 1 == count { views.len() } else { below(random, views.len() + 1) };
        let first = below(random, views.len());
        for reader in (first..first + looks).map(|reader| reader % paths.len()) {
            let look = random.pick(plan.looks);
            if let Some(wrong) = views[reader].look(look, &model)? {
                let (reader, writer) = (reader + 1, writer + 1);
                violations
                    .push(format!("after {change} on mount {writer}, {look:?} on mount {reader}: {wrong}"));
            }
        }
        if let Some(file) = to_close {
            views[writer].probe.call(Call::Close(file))?;
        }
    }
    views.into_iter().try_for_each(View::close)?;
    Ok(violations)
}

fn report(
    args: &Args,
    dirs: &[PathBuf],
    what: &str,
    violations: &[String],
    longest: &Longest,
) -> anyhow::Result<()> {
    ensure!(
        violations.is_empty(),
        "{} violations in {what}, longest call {} ms; the first were:\n  {}",
        violations.len(),
        longest.millis(),
        violations[..violations.len().min(LISTED_MAX)].join("\n  ")
    );
    done(dirs, &format!("{what}, 0 violations, no call longer than {} ms", longest.check(args)?))
}

/// Starts a probe with a writable mapping of a file.
fn map_writable(path: &Path) -> anyhow::Result<(Probe, Handle)> {
    let mut probe = Probe::start()?;
    let file = probe.open(path, Access::ReadWrite)?;
    probe.call(Call::Map(file, PAGE))?;
    Ok((probe, file))
}

/// All mounts increment a counter through their mappings, under a file lock. No increment may be lost.
pub fn counter(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "counter")?;
    let increments = args.repeats(100, 200..=5_000);
    let (longest, mut violations) = (Longest::default(), Vec::new());
    let total = increments * dirs.len() as u64;
    for lock in ["flock", "fcntl"] {
        fs::write(dirs[0].join(lock), [0; PAGE]).context("create the counter")?;
        let values = Mutex::new(BTreeSet::new());
        let mapped = dirs.iter().map(|dir| map_writable(&dir.join(lock)).map(Mutex::new));
        let mapped = mapped.collect::<anyhow::Result<Vec<_>>>()?;
        each(0..dirs.len(), |mount| {
            let (probe, file) = &mut *mapped[mount].lock();
            for _ in 0..increments {
                let value = probe.number(Call::Increment(*file, lock))?;
                values.lock().insert(value);
            }
            longest.note(probe.longest());
            Ok(())
        })?;
        let lost = total - values.into_inner().len() as u64;
        violations.extend((lost > 0).then(|| format!("{lost} increments under {lock} were lost")));
        // The mappings still exist, so nothing has forced their pages out.
        for (dir, mount) in dirs.iter().zip(1..) {
            let page = longest.time(|| fs::read(dir.join(lock))).context("read the counter")?;
            let wrong = difference(&page[..page.len().min(8)], &total.to_le_bytes());
            violations.extend(wrong.map(|wrong| format!("under {lock}, mount {mount} reads {wrong}")));
        }
    }
    report(args, &dirs, &format!("{} mapped increments", 2 * total), &violations, &longest)
}

/// Readers on all mounts fill their page caches while the mounts take turns to change the file, so that fills race with recalls.
///
/// Each version overwrites a number in the file, by a write or a store, and appends a record. A call must show at
/// least the version that was complete when it began.
pub fn racing(args: &Args) -> anyhow::Result<()> {
    /// The number lies in the second page, which a reader also fills by reading ahead.
    const OFFSET: usize = PAGE;
    const RECORD: usize = 1_500;
    let dirs = folder(args, "racing")?;
    let versions = args.repeats(50, 300..=10_000);
    let paths: Vec<PathBuf> = dirs.iter().map(|dir| dir.join("file")).collect();
    fs::write(&paths[0], vec![0; FIXED]).context("create the file")?;
    let (complete, ready, ended) = (AtomicU64::new(0), AtomicU64::new(0), AtomicBool::new(false));
    let (longest, violations) = (Longest::default(), Mutex::new(Vec::new()));
    let write = |probe: &mut Probe| {
        until(Duration::from_secs(60), "all readers ready", || {
            Ok(ready.load(Ordering::Acquire) == paths.len() as u64 || ended.load(Ordering::Acquire))
        })?;
        let mut random = Random::new(args.seed);
        for version in (1..=versions).take_while(|_| !ended.load(Ordering::Acquire)) {
            let file = probe.open(&paths[below(&mut random, paths.len())], Access::ReadWrite)?;
            let (number, end) = (version.to_le_bytes(), FIXED + (version as usize - 1) * RECORD);
            probe.call(Call::Write(file, end, &content(version, RECORD)))?;
            if random.percent(50) {
                probe.call(Call::Map(file, FIXED))?;
                probe.call(Call::Store(file, OFFSET, &number))?;
            } else {
                probe.call(Call::Write(file, OFFSET, &number))?;
            }
            complete.store(version, Ordering::Release);
            probe.call(Call::Close(file))?;
        }
        anyhow::Ok(())
    };
    let read = |probe: &mut Probe, mount: usize| {
        let mut view = View::open(probe, paths[mount].clone(), true)?;
        let (probe, file) = (&mut view.probe, view.reader);
        let mut random = Random::new(args.seed.wrapping_add(1 + mount as u64));
        ready.fetch_add(1, Ordering::AcqRel);
        while !ended.load(Ordering::Acquire) {
            let least = complete.load(Ordering::Acquire);
            let (name, call) = random.pick(&[
                ("read", Call::Read(file, OFFSET, 8)),
                ("sendfile", Call::Sendfile(file, OFFSET, 8)),
                ("load", Call::Load(file, OFFSET, 8)),
            ]);
            let wrong = if least > 0 && random.percent(25) {
                let found = probe.call(Call::Read(file, FIXED + (least as usize - 1) * RECORD, RECORD))?;
                difference(&found, &content(least, RECORD)).map(|wrong| format!("record {least}: {wrong}"))
            } else {
                let found = probe.number(call)?;
                let is_current = (least..=complete.load(Ordering::Acquire) + 1).contains(&found);
                (!is_current).then(|| format!("{name} shows version {found} after version {least}"))
            };
            let wrong = wrong.map(|wrong| format!("mount {}: {wrong}", mount + 1));
            violations.lock().extend(wrong);
        }
        view.close()
    };
    each(0..paths.len() + 1, |worker| {
        let result = Probe::start().and_then(|mut probe| {
            let result = if worker == paths.len() { write(&mut probe) } else { read(&mut probe, worker) };
            longest.note(probe.longest());
            result
        });
        ended.store(true, Ordering::Release);
        result
    })?;
    let violations = violations.into_inner();
    report(args, &dirs, &format!("{versions} versions under cached readers"), &violations, &longest)
}
