//! Applications with a fixed task: the last checks of a world, and the parts that a scenario needs.

use std::sync::Arc;
use std::time::Duration;

use namespace::NewKind;
use tokio::time::{sleep, sleep_until};
use types::Consistency;

use super::super::kernel::Inode;
use super::super::scenario::{BYSTANDER, SICK, Scenario};
use super::super::syscalls::File;
use super::{Application, DIRECTORIES, FILES, Stop};

/// The directory in which the slow caller's file is replaced.
const REPLACED: &str = DIRECTORIES[4];

/// The files in the root with which the mounts show that they still serve.
const LAST: [&str; 4] = ["last0", "last1", "last2", "last3"];

/// Only a wrong result ends an application.
fn unless_wrong<T>(step: Result<T, Stop>) -> anyhow::Result<Option<T>> {
    match step {
        Ok(value) => Ok(Some(value)),
        Err(Stop::Refused) => Ok(None),
        Err(Stop::Wrong(error)) => Err(error),
    }
}

impl Application<'_> {
    /// Looks at one directory again and again. These calls need no service while a lease lasts, so they continue during an outage,
    /// when other threads soon wait.
    pub(in super::super) async fn watch(self) -> anyhow::Result<()> {
        while !self.world.is_ending() {
            let looks = async {
                sleep(self.dice.millis(300)).await;
                let dir = self.lookup(&self.mount.kernel.root, self.any_directory()).await?;
                for _ in (0..60).take_while(|_| !self.world.is_ending()) {
                    self.list(&dir, false).await?;
                    sleep(self.dice.millis(600)).await;
                }
                Ok(())
            };
            unless_wrong(looks.await)?;
        }
        Ok(())
    }

    /// Reads every file below the root's directories.
    pub(in super::super) async fn read_all(&self) -> anyhow::Result<()> {
        for top in DIRECTORIES {
            let Some(dir) = unless_wrong(self.lookup(&self.mount.kernel.root, top).await)? else { continue };
            for name in FILES {
                unless_wrong(self.read_file(&dir, name).await)?;
            }
        }
        Ok(())
    }

    async fn read_file(&self, dir: &Inode, name: &'static str) -> Result<(), Stop> {
        let file = self.open(self.lookup(dir, name).await?, true, false).await?;
        let read = self.read(&file).await;
        self.close(file).await.and(read)
    }

    /// Creates, syncs and reads a file after the last fault. No earlier loss excuses an error.
    pub(in super::super) async fn serve_again(mut self) -> anyhow::Result<()> {
        self.tolerates_losses = false;
        let (root, name) = (&self.mount.kernel.root, LAST[self.mount.number as usize]);
        let calls = async {
            let file = self.create(root, name, NewKind::File).await?.ok_or(Stop::Refused)?;
            self.write(&file).await?;
            self.fsync(&file).await?;
            self.close(file).await?;
            self.read_file(root, name).await
        };
        anyhow::ensure!(unless_wrong(calls.await)?.is_some(), "a call was refused");
        Ok(())
    }

    /// Plays the node's part in the scenario, if it has one.
    pub(in super::super) async fn play_part(mut self) -> anyhow::Result<()> {
        while !self.world.is_ending() {
            let step = match (self.world.scenario, self.mount.number) {
                (Scenario::Mixed, _) => self.rewrite_or_read().await,
                (Scenario::SlowCaller { .. }, SICK) => self.call_slowly().await,
                (Scenario::SlowCaller { .. }, 1) => self.replace().await,
                (Scenario::SickHolder { start, .. }, BYSTANDER) => self.stand_by(start).await,
                (Scenario::NoAgents { for_all: true, .. }, BYSTANDER) => self.list_long().await,
                (Scenario::NoAgents { start, .. }, BYSTANDER) => self.stand_by(start).await,
                (Scenario::NoAgents { for_all: false, start, .. }, 1) => self.read_stalled(start).await,
                (
                    Scenario::SickHolder { .. } | Scenario::OutageOfAll { .. } | Scenario::NoAgents { .. },
                    _,
                ) => self.keep_writing().await,
                _ => return Ok(()),
            };
            unless_wrong(step)?;
            sleep(self.dice.millis(500)).await;
        }
        Ok(())
    }

    /// Wakes up late from a lookup, which can revive a name that was removed meanwhile. Then it writes to that name.
    async fn call_slowly(&mut self) -> Result<(), Stop> {
        let dir = self.directory(if self.dice.percent(70) { REPLACED } else { self.any_directory() }).await?;
        self.thread.lateness = Duration::from_millis(200) + self.dice.millis(2_800);
        let found = self.lookup(&dir, FILES[0]).await;
        self.thread.lateness = Duration::ZERO;
        found?;
        self.lookup(&dir, FILES[0]).await?;
        let file = self.open_path(&dir, FILES[0], false).await?;
        let written = async {
            self.write(&file).await?;
            self.fsync(&file).await
        };
        let written = written.await;
        // Until the name's lifetime is over, so that the next lookup reaches the engine.
        sleep(Duration::from_secs(1)).await;
        self.close(file).await.and(written)
    }

    async fn replace(&self) -> Result<(), Stop> {
        let dir = self.directory(REPLACED).await?;
        if let Some(file) = self.create(&dir, FILES[1], NewKind::File).await.or_else(refused_as_none)? {
            self.close(file).await?;
        }
        self.rename((&dir, FILES[1]), (&dir, FILES[0])).await?;
        sleep(self.dice.millis(5_000)).await;
        Ok(())
    }

    /// Writes to a file in the node's directory through one descriptor, and syncs only now and then. A fault therefore finds a write
    /// lease and unsynced writes, and a sync follows it.
    async fn keep_writing(&self) -> Result<(), Stop> {
        let file = self.open_at_home().await?;
        for _ in (0..4).take_while(|_| !self.world.is_ending()) {
            for _ in 0..3 {
                unless_wrong(self.write(&file).await)?;
                sleep(self.dice.millis(800)).await;
            }
            unless_wrong(self.fsync(&file).await)?;
        }
        self.close(file).await
    }

    /// Makes series of small writes, which a mount in the mode `strict` logs.
    pub(in super::super) async fn write_series(self) -> anyhow::Result<()> {
        while self.mount.mode == Consistency::Strict && !self.world.is_ending() {
            let series = async {
                let file = self.open_at_home().await?;
                for _ in (0..20).take_while(|_| !self.world.is_ending()) {
                    unless_wrong(self.write(&file).await)?;
                    sleep(self.dice.millis(60)).await;
                }
                self.close(file).await
            };
            unless_wrong(series.await)?;
            sleep(self.dice.millis(5_000)).await;
        }
        Ok(())
    }

    /// Opens a file in the node's directory for writing.
    async fn open_at_home(&self) -> Result<File, Stop> {
        let dir = self.directory(self.home).await?;
        match self.create(&dir, self.dice.pick(&FILES), NewKind::File).await.or_else(refused_as_none)? {
            Some(file) => Ok(file),
            None => self.open_path(&dir, self.dice.pick(&FILES), false).await,
        }
    }

    /// Reads the files of the node that has lost the agents at `start`, once it has had time to write some.
    async fn read_stalled(&self, start: Duration) -> Result<(), Stop> {
        sleep_until(self.world.began + start + Duration::from_secs(2)).await;
        let dir = self.lookup(&self.mount.kernel.root, DIRECTORIES[SICK as usize]).await?;
        for name in FILES {
            unless_wrong(self.read_file(&dir, name).await)?;
        }
        Ok(())
    }

    /// Does what `ls -l` does, in a directory of the writers.
    async fn list_long(&self) -> Result<(), Stop> {
        let dir = self.lookup(&self.mount.kernel.root, self.any_directory()).await?;
        self.list(&dir, true).await?;
        for name in FILES {
            if let Some(file) = unless_wrong(self.lookup(&dir, name).await)? {
                self.stat(&file).await?;
            }
        }
        Ok(())
    }

    /// Creates files that no other node uses, and keeps reading them from the `start` of the fault. It changes nothing then, because
    /// the sick holder may have read leases on them, which it has received with the neighboring inodes.
    async fn stand_by(&self, start: Duration) -> Result<(), Stop> {
        let dir: Arc<Inode> = self.directory(self.home).await?;
        for name in FILES {
            if let Some(file) = self.create(&dir, name, NewKind::File).await.or_else(refused_as_none)? {
                self.write(&file).await?;
                self.close(file).await?;
            }
        }
        sleep_until(self.world.began + start).await;
        while !self.world.is_ending() {
            self.list(&dir, true).await?;
            self.read_file(&dir, self.dice.pick(&FILES)).await?;
            if matches!(self.world.scenario, Scenario::NoAgents { .. }) {
                unless_wrong(self.list_long().await)?;
            }
            sleep(self.dice.millis(1_500)).await;
        }
        Ok(())
    }
}

fn refused_as_none<T>(stop: Stop) -> Result<Option<T>, Stop> {
    match stop {
        Stop::Refused => Ok(None),
        wrong @ Stop::Wrong(_) => Err(wrong),
    }
}
