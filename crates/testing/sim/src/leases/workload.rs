//! Applications: random system calls on a few names, and what each call shows or changes.
//!
//! A file consists of cells, each filled with one number. Every fourth file is a log, which is only appended to.

mod rewriting;
mod roles;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{bail, ensure};
use namespace::{FileKind, NewKind, SetAttr};
use tokio::time::{Instant, sleep};
use types::{Consistency, Errno, Ino};

use super::engine::Mount;
use super::history::{CallId, Key, Loss, Value};
use super::kernel::{Inode, PAGE, PAGES};
use super::syscalls::{File, NEW_MODE, Thread};
use super::{Dice, World};

const CELL: u64 = 1_024;
const CELLS: u64 = 10;
const RECORDS: usize = (PAGES * PAGE / CELL) as usize - 4;

/// The directories in the root, the subdirectory that each may have, and the files that may be in either.
const DIRECTORIES: [&str; 5] = ["d0", "d1", "d2", "d3", "d4"];
const SUBDIRECTORY: &str = "sub";
const FILES: [&str; 3] = ["a", "b", "c"];

/// A late caller's lifetimes end within this time of the reply.
const REVIVAL_MAX: Duration = Duration::from_secs(5);

/// The files that an application keeps open.
const OPEN_MAX: usize = 2;

/// Above the highest process ID of Linux, so that the engine finds no such process in /proc.
const FIRST_PID: u32 = 1 << 23;

/// How the applications of a world behave.
pub(super) struct Habits {
    /// Of 100 steps, so many stay in the node's own directory.
    local: u64,
    /// Of 100 steps, so many make a change.
    changes: u64,
    /// Of 100 writes, so many are synced at once.
    syncs: u64,
    /// The longest pause between two bursts of steps, in milliseconds.
    rest: u64,
}

impl Habits {
    pub(super) fn draw(dice: &Dice) -> Habits {
        Habits {
            local: dice.pick(&[0, 70, 95]),
            changes: dice.pick(&[10, 30, 60]),
            syncs: dice.pick(&[0, 50, 100]),
            rest: dice.pick(&[400, 1_500]),
        }
    }
}

/// Why a step ends early.
enum Stop {
    /// A call was refused for a reason that its result explains, or because the mount has lost changes.
    Refused,
    Wrong(anyhow::Error),
}

impl From<anyhow::Error> for Stop {
    fn from(error: anyhow::Error) -> Stop {
        Stop::Wrong(error)
    }
}

/// One thread of calls on a mount.
pub(super) struct Application<'a> {
    world: &'a World,
    mount: &'a Mount,
    thread: Thread<'a>,
    dice: Dice,
    home: &'static str,
    open: Vec<File>,
    /// Whether it accepts the errors that follow from a loss of unsynced changes.
    tolerates_losses: bool,
}

fn is_log(ino: Ino) -> bool {
    ino.0.is_multiple_of(4)
}

fn cells_of(bytes: &[u8]) -> anyhow::Result<Vec<u64>> {
    ensure!((bytes.len() as u64).is_multiple_of(CELL), "a read returned {} bytes", bytes.len());
    let number = |cell: &[u8]| {
        ensure!(cell[8..] == cell[..cell.len() - 8], "a read returned a torn cell");
        Ok(u64::from_le_bytes(cell[..8].try_into()?))
    };
    bytes.chunks(CELL as usize).map(number).collect()
}

impl<'a> Application<'a> {
    pub(super) fn new(world: &'a World, mount: &'a Mount, thread: u32) -> Application<'a> {
        let thread = Thread { kernel: &mount.kernel, pid: FIRST_PID + thread, lateness: Duration::ZERO };
        let (dice, home) = (Dice::new(mount.node.dice.draw()), DIRECTORIES[mount.number as usize]);
        Application { world, mount, thread, dice, home, open: Vec::new(), tolerates_losses: true }
    }

    /// Makes random calls.
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        while !self.world.is_ending() {
            sleep(self.dice.millis(self.world.habits.rest)).await;
            // A burst stays in one directory, so that leases pay off.
            let top =
                if self.dice.percent(self.world.habits.local) { self.home } else { self.any_directory() };
            for _ in 0..1 + self.dice.below(8) {
                if let Err(Stop::Wrong(error)) = self.step(top).await {
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn any_directory(&self) -> &'static str {
        self.dice.pick(&DIRECTORIES[..3])
    }

    async fn step(&mut self, top: &'static str) -> Result<(), Stop> {
        let changes = self.dice.percent(self.world.habits.changes);
        if !self.open.is_empty() && self.dice.percent(35) {
            let file = &self.open[self.dice.below(self.open.len() as u64) as usize];
            return self.use_file(file, changes).await;
        }
        let (dir, name) = (self.directory(top).await?, self.dice.pick(&FILES));
        let file = match (changes, self.dice.below(12)) {
            (true, 0..3) => self.create(&dir, name, NewKind::File).await?,
            (true, 3) => return self.remove(&dir, name).await,
            (true, 4..6) => {
                let other =
                    self.directory(if self.dice.percent(80) { top } else { self.any_directory() }).await?;
                return self.rename((&dir, name), (&other, self.dice.pick(&FILES))).await;
            }
            (true, 6) => {
                let top = self.lookup(&self.mount.kernel.root, top).await?;
                return match self.dice.percent(40) {
                    true => self.create(&top, SUBDIRECTORY, NewKind::Directory).await.map(drop),
                    false => self.remove(&top, SUBDIRECTORY).await,
                };
            }
            (true, 7) if self.dice.percent(30) => return self.chmod(&dir).await,
            (true, 7) => return self.chmod(&*self.lookup(&dir, name).await?).await,
            (false, 0..2) => return self.list(&dir, self.dice.percent(60)).await,
            (false, 2) => return self.stat(&dir).await,
            (false, 3..7) => return self.stat(&*self.lookup(&dir, name).await?).await,
            (true, 8..10) => Some(self.open_path(&dir, name, self.dice.percent(50)).await?),
            _ => {
                let (inode, reads) = (self.lookup(&dir, name).await?, !changes || self.dice.percent(50));
                Some(self.open(inode, reads, changes).await?)
            }
        };
        let Some(file) = file else { return Ok(()) };
        let used = self.use_file(&file, changes).await;
        self.open.push(file);
        if self.open.len() > OPEN_MAX || self.dice.percent(50) {
            let file = self.open.swap_remove(self.dice.below(self.open.len() as u64) as usize);
            used?;
            return self.close(file).await;
        }
        used
    }

    /// A directory of the root, which is created if it is missing, or sometimes its subdirectory.
    async fn directory(&self, top: &'static str) -> Result<Arc<Inode>, Stop> {
        let root = &self.mount.kernel.root;
        match self.lookup(root, top).await {
            Err(Stop::Refused) => self.create(root, top, NewKind::Directory).await.and(Err(Stop::Refused)),
            Ok(dir) if self.dice.percent(10) => self.lookup(&dir, SUBDIRECTORY).await,
            found => found,
        }
    }

    async fn use_file(&self, file: &File, changes: bool) -> Result<(), Stop> {
        let ino = file.inode.ino();
        match self.dice.below(10) {
            0 => self.stat(&file.inode).await,
            _ if file.handle.reads() && !(changes && file.handle.writes()) => self.read(file).await,
            1 => self.fsync(file).await,
            2..4 if !is_log(ino) => self.truncate(&file.inode).await,
            _ => {
                self.write(file).await?;
                if self.dice.percent(self.world.habits.syncs) { self.fsync(file).await } else { Ok(()) }
            }
        }
    }

    async fn open(&self, inode: Arc<Inode>, reads: bool, writes: bool) -> Result<File, Stop> {
        self.call("open", &[], self.thread.open(inode, reads, writes)).await.1
    }

    /// Opens a name for writing. It must lead to the current file, whatever a late caller has done.
    async fn open_path(&self, dir: &Inode, name: &'static str, reads: bool) -> Result<File, Stop> {
        let key = Key::Name(dir.ino(), name);
        let refusals = [(Errno::ENOENT, Some((key, Value::Is(0))))];
        let work = self.thread.open_path(dir, name.as_bytes(), reads);
        let (call, file) = self.attempt("open by path", &[], &refusals, work).await;
        file.inspect(|file| self.found(call, [(key, file.inode.ino().0)]))
    }

    async fn close(&self, file: File) -> Result<(), Stop> {
        self.call("close", &[], self.thread.close(file)).await.1
    }

    async fn fsync(&self, file: &File) -> Result<(), Stop> {
        let (call, synced) = self.call("fsync", &[], self.thread.fsync(file)).await;
        let mut history = self.world.history.lock();
        match synced {
            Ok(()) => history.sync(call, file.inode.ino(), file.since.load(Ordering::Relaxed)),
            Err(_) => file.since.store(history.position(), Ordering::Relaxed),
        }
        synced
    }

    /// Whether a loss of unsynced changes explains an error: it is reported, the call has waited for those changes, or the
    /// inode itself was lost.
    fn is_explained(&self, name: &str, errno: Errno) -> bool {
        let may_lose = self.mount.mode != Consistency::Strict;
        let is_report = may_lose && errno == Errno::EIO && ["fsync", "close"].contains(&name);
        let has_lost = |loss: &Loss| loss.mount == self.mount.number && loss.from <= Instant::now();
        let is_explained = self.tolerates_losses
            && (is_report || errno == Errno::ESTALE)
            && self.world.fences().iter().any(has_lost);
        if is_explained && is_report {
            self.world.saw("reported losses");
        }
        let may_have_waited =
            self.tolerates_losses && errno == Errno::EIO && ["fsync", "rename"].contains(&name);
        // A rename can be queued in the very mount that is fenced, and must not publish what that has lost.
        let may_refuse = |loss: &Loss| loss.mount != self.mount.number || name == "rename";
        is_explained || may_have_waited && self.world.fences().iter().any(may_refuse)
    }

    /// Whether the kernel may have answered a call that `began` then from attributes that a late caller has revived. The promises
    /// exclude that unless a running engine could watch the caller.
    fn may_be_revived(&self, name: &str, began: Instant) -> bool {
        let (until, stopped_until) =
            (*self.mount.kernel.late_until.lock(), *self.mount.node.stopped_until.lock());
        let is_unwatched =
            !self.mount.kernel.shows_threads || stopped_until.is_some_and(|end| until < end + REVIVAL_MAX);
        ["stat", "cached read"].contains(&name) && began < until && is_unwatched
    }

    /// Records a call that attempts these changes, and for which no error is expected.
    async fn call<T>(
        &self,
        name: &'static str,
        changes: &[(Key, Value)],
        work: impl Future<Output = Result<T, Errno>>,
    ) -> (CallId, Result<T, Stop>) {
        self.attempt(name, changes, &[], work).await
    }

    /// The same for a call that may be refused. Each refusal comes with what it shows, if it shows anything.
    async fn attempt<T>(
        &self,
        name: &'static str,
        changes: &[(Key, Value)],
        refusals: &[(Errno, Option<(Key, Value)>)],
        work: impl Future<Output = Result<T, Errno>>,
    ) -> (CallId, Result<T, Stop>) {
        let call = {
            let mut history = self.world.history.lock();
            let call = history.begin(name, self.mount.number, self.mount.mode == Consistency::Cached);
            changes.iter().for_each(|(key, value)| history.change(call, *key, *value));
            call
        };
        let began = Instant::now();
        let result = work.await;
        let mut history = self.world.history.lock();
        if self.may_be_revived(name, began) {
            history.excuse(call);
        }
        let refusal = refusals.iter().find(|(errno, _)| result.as_ref().err() == Some(errno));
        history.end(call, result.is_ok() || refusal.is_some());
        tracing::debug!(?changes, error = ?result.as_ref().err(), "{}", history.describe(call));
        if let Some((_, shown)) = refusal {
            changes.iter().for_each(|(key, _)| history.withdraw(call, *key));
            shown.iter().for_each(|(key, value)| history.result(call, *key, *value));
        }
        let stop = |errno| match refusal.is_some() || self.is_explained(name, errno) {
            true => Stop::Refused,
            false => Stop::Wrong(anyhow::anyhow!("{} failed with {errno:?}", history.describe(call))),
        };
        (call, result.map_err(stop))
    }

    fn found(&self, call: CallId, results: impl IntoIterator<Item = (Key, u64)>) {
        let mut history = self.world.history.lock();
        results.into_iter().for_each(|(key, value)| history.result(call, key, Value::Is(value)));
    }

    async fn lookup(&self, dir: &Inode, name: &'static str) -> Result<Arc<Inode>, Stop> {
        let key = Key::Name(dir.ino(), name);
        let refusals = [(Errno::ENOENT, Some((key, Value::Is(0))))];
        let (call, inode) =
            self.attempt("lookup", &[], &refusals, self.thread.lookup(dir, name.as_bytes(), false)).await;
        inode.inspect(|inode| self.found(call, [(key, inode.ino().0)]))
    }

    async fn list(&self, dir: &Inode, plus: bool) -> Result<(), Stop> {
        let listing = self.thread.list(dir, plus);
        let (call, names) = self.attempt("readdir", &[], &[(Errno::ENOENT, None)], listing).await;
        let names = names?;
        let ino_of =
            |name: &str| names.iter().find(|(other, _)| other == name.as_bytes()).map_or(0, |(_, ino)| ino.0);
        let all = FILES.into_iter().chain([SUBDIRECTORY]);
        self.found(call, all.map(|name| (Key::Name(dir.ino(), name), ino_of(name))));
        Ok(())
    }

    async fn stat(&self, inode: &Inode) -> Result<(), Stop> {
        let (call, attr) = self.call("stat", &[], self.thread.stat(inode)).await;
        let (attr, ino) = (attr?, inode.ino());
        self.found(call, [(Key::Mode(ino), u64::from(attr.mode & 0o777 ^ NEW_MODE))]);
        match attr.kind {
            FileKind::File if is_log(ino) => self.world.history.lock().length(call, ino, attr.size / CELL),
            FileKind::File => self.found(
                call,
                (0..CELLS).map(|cell| (Key::Reaches(ino, cell), (cell < attr.size / CELL).into())),
            ),
            _ => {}
        }
        Ok(())
    }

    async fn read(&self, file: &File) -> Result<(), Stop> {
        let name = if file.is_direct { "direct read" } else { "cached read" };
        let (call, bytes) = self.call(name, &[], self.thread.read(file)).await;
        if self.world.history.lock().is_excused(call) {
            return bytes.map(drop);
        }
        let (cells, ino) = (cells_of(&bytes?)?, file.inode.ino());
        if is_log(ino) {
            return Ok(self.found_records(call, ino, &cells)?);
        }
        for cell in 0..CELLS {
            let number = cells.get(cell as usize).copied();
            self.found(
                call,
                [
                    (Key::Reaches(ino, cell), number.is_some().into()),
                    (Key::Cell(ino, cell), number.unwrap_or(0)),
                ],
            );
        }
        Ok(())
    }

    fn found_records(&self, call: CallId, ino: Ino, records: &[u64]) -> anyhow::Result<()> {
        let known: BTreeSet<u64> = self.world.history.lock().records(ino).map(|(number, _)| number).collect();
        let distinct: BTreeSet<u64> = records.iter().copied().collect();
        if distinct.len() < records.len() || !distinct.is_subset(&known) {
            let call = self.world.history.lock().describe(call);
            bail!("{call} found a hole or a repeated record in the log {ino}: {records:?}");
        }
        self.found(
            call,
            known.iter().map(|number| (Key::Record(ino, *number), distinct.contains(number).into())),
        );
        Ok(())
    }

    async fn create(&self, dir: &Inode, name: &'static str, kind: NewKind) -> Result<Option<File>, Stop> {
        let (key, what) =
            (Key::Name(dir.ino(), name), if kind == NewKind::File { "create" } else { "mkdir" });
        let refusals = [(Errno::EEXIST, Some((key, Value::Present))), (Errno::ENOENT, None)];
        let work = self.thread.create(dir, name.as_bytes(), kind);
        let (call, created) = self.attempt(what, &[(key, Value::Present)], &refusals, work).await;
        let (ino, file) = created?;
        self.found(call, [(key, 0)]);
        let mut history = self.world.history.lock();
        history.withdraw(call, key);
        history.change(call, key, Value::Is(ino.0));
        Ok(file)
    }

    async fn remove(&self, dir: &Inode, name: &'static str) -> Result<(), Stop> {
        let (key, is_directory) = (Key::Name(dir.ino(), name), name == SUBDIRECTORY);
        let refusals =
            [(Errno::ENOENT, Some((key, Value::Is(0)))), (Errno::ENOTEMPTY, Some((key, Value::Present)))];
        let work = self.thread.remove(dir, name.as_bytes(), is_directory);
        let what = if is_directory { "rmdir" } else { "unlink" };
        let (call, removed) = self.attempt(what, &[(key, Value::Is(0))], &refusals, work).await;
        removed.map(|()| self.world.history.lock().result(call, key, Value::Present))
    }

    async fn rename(&self, from: (&Inode, &'static str), to: (&Inode, &'static str)) -> Result<(), Stop> {
        let (old, new) = (Key::Name(from.0.ino(), from.1), Key::Name(to.0.ino(), to.1));
        if old == new {
            return Ok(());
        }
        let work = async {
            let has_moved = self.thread.rename((from.0, from.1.as_bytes()), (to.0, to.1.as_bytes())).await?;
            if has_moved { Ok(()) } else { Err(Errno::ENOENT) }
        };
        // The new directory may be the one that is gone.
        let changes = [(old, Value::Is(0)), (new, Value::MovedFrom(old))];
        let (call, renamed) = self.attempt("rename", &changes, &[(Errno::ENOENT, None)], work).await;
        renamed.map(|()| self.world.history.lock().result(call, old, Value::Present))
    }

    async fn chmod(&self, inode: &Inode) -> Result<(), Stop> {
        let mode = self.dice.below(0o1000) as u32;
        let changes = [(Key::Mode(inode.ino()), Value::Is((mode ^ NEW_MODE).into()))];
        let set = SetAttr { mode: Some(mode), ..SetAttr::default() };
        self.call("chmod", &changes, self.thread.set_attr(inode, set)).await.1
    }

    async fn truncate(&self, inode: &Inode) -> Result<(), Stop> {
        let (ino, cells) = (inode.ino(), self.dice.below(CELLS));
        let sizes = (0..CELLS).map(|cell| (Key::Reaches(ino, cell), Value::Is((cell < cells).into())));
        let changes: Vec<_> =
            sizes.chain((cells..CELLS).map(|cell| (Key::Cell(ino, cell), Value::Is(0)))).collect();
        let set = SetAttr { size: Some(cells * CELL), ..SetAttr::default() };
        self.call("truncate", &changes, self.thread.set_attr(inode, set)).await.1
    }

    async fn write(&self, file: &File) -> Result<(), Stop> {
        let (ino, number) = (file.inode.ino(), 1 + self.dice.below(1 << 32));
        let data = number.to_le_bytes().repeat(CELL as usize / 8);
        if is_log(ino) {
            if self.world.history.lock().records(ino).count() >= RECORDS {
                return Ok(());
            }
            let changes = [(Key::Record(ino, number), Value::Is(1))];
            return self.call("append", &changes, self.thread.write(file, None, data)).await.1;
        }
        let cell = self.dice.below(self.dice.pick(&[4, CELLS]));
        let sizes = (0..=cell).map(|cell| (Key::Reaches(ino, cell), Value::Is(1)));
        let changes: Vec<_> = sizes.chain([(Key::Cell(ino, cell), Value::Is(number))]).collect();
        self.call("write", &changes, self.thread.write(file, Some(cell * CELL), data)).await.1
    }
}
