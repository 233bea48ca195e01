//! The data directory of `holdfast metadata backup` and `export`.

use std::cell::{Cell, OnceCell};
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use clock::{Clock, SystemClock};
use daemon::data_dir::DataDir;
use metadata::{Backup, Head, Headroom, Offline, deferred, last_backup};
use plugin::args::ServerArg;
use plugin::backup::{Directory, RoomCheck};

/// Calls `work` with the directory that the flags name, if they name one.
pub fn with<T>(server: &ServerArg, work: impl FnOnce(Option<&dyn Directory>) -> T) -> T {
    match server.data() {
        Some(path) => work(Some(&Local { path, opened: OnceCell::new(), is_alone: Cell::new(false) })),
        None => work(None),
    }
}

struct Local<'a> {
    path: &'a Path,
    opened: OnceCell<DataDir>,
    /// [`Offline::is_alone`], once the metadata has been read.
    is_alone: Cell<bool>,
}

impl Directory for Local<'_> {
    fn open(&self) -> anyhow::Result<()> {
        let dir = DataDir::open_whole(self.path)?;
        self.opened.get_or_init(|| dir);
        Ok(())
    }

    fn read(&self, take: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> anyhow::Result<()> {
        let dir = self.opened.get().expect("the directory is opened first");
        let offline = Offline::open(dir.path()).context("cannot read the metadata")?;
        self.is_alone.set(offline.is_alone());
        let backup =
            Backup::of_stopped(offline, *dir.identity().cluster.as_bytes(), SystemClock::new().now());
        let backup = backup.with_context(|| {
            format!(
                "the metadata log in {} has lost all of its entries; restore it from a backup",
                dir.meta().display()
            )
        })?;
        backup.write(&mut |part| take(&part)).map(drop).context("cannot write the backup")
    }

    fn protect(&self, head: &Head, name: &str, days: u16) -> anyhow::Result<()> {
        ensure!(
            self.is_alone.get(),
            "a stopped replica cannot protect it for other replicas or partitions; take it on the running leader"
        );
        deferred::add(self.path, head, name, SystemClock::new().now(), days)?;
        Ok(())
    }

    fn record(&self, head: &Head, file: &Path) -> anyhow::Result<()> {
        last_backup::write(self.path, head, file)
    }

    fn room_check(&self, dir: &Path) -> io::Result<RoomCheck> {
        let headroom = Headroom::for_manual_backup(self.path, dir)?;
        Ok(Box::new(move |bytes| headroom.check(bytes)))
    }
}
