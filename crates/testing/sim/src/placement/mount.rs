//! Mounts: real writers and readers of extents, whose map of the groups lags and whose commits are delayed.

mod reductions;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Clock;
use extents::{BadCopy, CurrentRow, Extents, Group, Placement, ReadExtentError, SealError, VolumeKey};
use namespace::{
    Answer, Command, Commit, Content, Cred, Envelope, Expected, ExtentRow, Journaled, NewKind, Query, Reply,
    Segment, SessionInfo, SlotRef,
};
use parking_lot::Mutex;
use store::{DiskId, FragmentStore, StoreFuture};
use tokio::sync::Notify;
use types::{Dseq, Ino, VolumeId, VolumeOptions};

use super::contents::Contents;
use super::disk::{Caller, Disk, Link};
use super::leader::number_of;
use super::model::File;
use super::world::{State, World};

pub(super) const ROOT: Cred = Cred { uid: 0, gid: 0 };

/// A mount gives up a read that waits for longer, and goes on with other work.
const READ_PATIENCE: Duration = Duration::from_secs(2);

/// A mount's copy of the groups.
struct Map {
    me: Weak<Map>,
    world: Arc<World>,
    /// The name of the mount's node, if that has disks.
    node: Option<Arc<str>>,
    known: Mutex<Known>,
    /// Wakes the waiting writers in a fixed order before new options do. Those come through a watch channel, whose order is random.
    new_options: Notify,
}

#[derive(Default)]
struct Known {
    /// The driver's groups, and the same with this mount's links.
    source: Arc<Vec<Group>>,
    groups: Arc<Vec<Group>>,
    links: BTreeMap<DiskId, Arc<dyn FragmentStore>>,
}

impl Map {
    /// Gets the leader's current groups.
    async fn fetch(&self) {
        self.world.pause(0..4).await;
        let source = self.world.driver().await.for_writers();
        let mut known = self.known.lock();
        if Arc::ptr_eq(&known.source, &source) {
            return;
        }
        let mut groups = Vec::clone(&source);
        for slot in groups.iter_mut().flat_map(|group| &mut group.slots).filter(|slot| slot.store.is_some()) {
            let connect = || Link::connect(&self.world, Disk::number(slot.disk.0), Caller::Mount);
            slot.store = Some(Arc::clone(known.links.entry(slot.disk).or_insert_with(connect)));
        }
        (known.source, known.groups) = (source, Arc::new(groups));
    }

    fn shared(&self) -> Arc<Map> {
        self.me.upgrade().expect("the map is in use")
    }
}

impl Placement for Map {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::clone(&self.known.lock().groups)
    }

    fn changed(&self, _: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        let (map, mut retry) = (self.shared(), self.world.clock.sleep(Duration::from_millis(300)));
        Box::pin(async move {
            loop {
                tokio::select! {
                    biased;
                    // Both waits are cancel safe: the sleep keeps its deadline, and the notification only schedules the task.
                    () = &mut retry => return true,
                    () = map.new_options.notified() => {}
                }
            }
        })
    }

    fn refresh(&self) -> StoreFuture<()> {
        let map = self.shared();
        Box::pin(async move { map.fetch().await })
    }

    fn lost(&self, disks: Vec<DiskId>) -> StoreFuture<()> {
        let map = self.shared();
        Box::pin(async move {
            map.world.driver().await.lost(disks).await;
            map.fetch().await;
        })
    }

    fn node(&self) -> Option<Arc<str>> {
        self.node.clone()
    }

    fn now(&self) -> Option<Duration> {
        Some(self.world.clock.elapsed())
    }

    fn bad_copy(&self, copy: BadCopy) {
        if let Some(driver) = self.world.with(|state| state.driver.clone()) {
            driver.bad_copy(copy);
        }
    }
}

/// The exclusive mount of a volume.
pub(super) struct Mount {
    world: Arc<World>,
    map: Arc<Map>,
    extents: Extents,
    session: SessionInfo,
    /// The last sequence number of its one command slot.
    sequence: Mutex<u64>,
}

impl State {
    /// Ends the mount of a volume, as a reboot of its node does.
    pub(super) fn unmount(&mut self, volume: VolumeId) {
        self.sessions.remove(&volume);
        self.writers.extract_if(.., |(of, _)| *of == volume).for_each(|(_, writer)| writer.abort());
        if let Answer::Sessions(open) = self.query(&Query::Sessions { volume }) {
            open.iter()
                .for_each(|open| _ = self.run(Command::CloseSession { volume, session: open.session }));
        }
    }
}

impl Mount {
    /// Mounts a volume in place of any earlier mount, and starts the task that updates its map.
    pub(super) fn open(world: &Arc<World>, volume: VolumeId) -> Arc<Mount> {
        let node = world.state().controls.mounted_on.get(&volume).copied();
        let map = Arc::new_cyclic(|me| Map {
            me: Weak::clone(me),
            world: Arc::clone(world),
            node: node.map(|node| world.state().nodes[node].name.as_str().into()),
            known: Mutex::default(),
            new_options: Notify::new(),
        });
        let (reply, options) = world.with(|state| {
            state.unmount(volume);
            let node = number_of(node);
            state.run(Command::RegisterNode { node, incarnation: 1 });
            (state.run(Command::OpenSession { volume, node, incarnation: 1 }), state.options(volume))
        });
        let Reply::Session(session) = reply else { panic!("cannot open a session: {reply:?}") };
        world.state().sessions.insert(volume, session.session);
        let extents = Extents::new(volume, session.session, 1, map.clone(), None);
        extents.follow(&options);
        if options.is_encrypted() {
            extents.unlock(VolumeKey::from_bytes(&[volume.0 as u8; VolumeKey::LEN]).expect("a whole key"));
        }
        let mount =
            Arc::new(Mount { world: Arc::clone(world), map, extents, session, sequence: Mutex::new(0) });
        tokio::spawn(Arc::clone(&mount).follow(options));
        mount
    }

    pub(super) fn volume(&self) -> VolumeId {
        self.session.volume
    }

    fn is_over(&self) -> bool {
        self.world.state().sessions.get(&self.session.volume) != Some(&self.session.session)
    }

    /// Follows the groups and the redundancy, and reports the settled mark.
    async fn follow(self: Arc<Mount>, mut options: VolumeOptions) {
        let SessionInfo { volume, session, .. } = self.session;
        let mut reported = 0;
        loop {
            self.map.fetch().await;
            if self.is_over() {
                return;
            }
            let before = std::mem::replace(&mut options, self.world.with(|state| state.options(volume)));
            if before != options {
                self.map.new_options.notify_waiters();
            }
            self.extents.follow(&options);
            let settled = self.extents.settled();
            if std::mem::replace(&mut reported, settled) != settled {
                self.world.state().run(Command::Settle { volume, session, settled });
            }
            let stalls = self.world.with(|state| state.noise.slow > 0 && state.random.percent(10));
            self.world.pause(if stalls { 1_000..5_000 } else { 100..700 }).await;
        }
    }

    /// Creates, reads and deletes files, keeping about `files` of them, until the world is quiet.
    pub(super) async fn work(self: Arc<Mount>, files: usize) {
        while !self.world.state().is_quiet {
            if self.world.with(|state| state.burst.checked_sub(1).map(|left| state.burst = left)).is_some() {
                self.write_or_count(false).await;
                continue;
            }
            self.world.pause(20..800).await;
            let (known, file) = self.world.with(|state| {
                let all = state.model.files_of(self.session.volume);
                (all.len(), state.pick(&all))
            });
            match (self.world.below(10), file) {
                (0..3, Some(file)) => self.read_while_faults_last(&file).await,
                (3..5, Some(file)) => self.delete(&file).await,
                (5..8, Some(file)) if known > files => self.delete(&file).await,
                _ => self.write_or_count(self.world.percent(15)).await,
            }
        }
    }

    pub(super) async fn write_or_count(&self, delays_commit: bool) {
        match self.write(delays_commit).await {
            Ok(()) => {}
            Err(SealError::NoSpace(_)) => self.world.state().count("writes without space"),
            Err(error) => self.world.state().violated(format!("a write failed instead of waiting: {error}")),
        }
    }

    /// Writes a file of one extent.
    pub(super) async fn write(&self, delays_commit: bool) -> Result<(), SealError> {
        let (number, contents) = self.world.with(|state| {
            state.files_created += 1;
            (state.files_created, state.draw_contents(self.session.volume))
        });
        let row = self.extents.seal(&contents.bytes()).await?;
        self.world.pause(if delays_commit { 200..5_000 } else { 0..10 }).await;
        self.world.driver().await;
        let file = self.commit(number, contents, row);
        if self.world.state().has_reductions && !file.is_partial {
            self.reduce(file).await;
        }
        Ok(())
    }

    /// Creates the file of an extent that has been written.
    fn commit(&self, number: u64, contents: Contents, row: ExtentRow) -> File {
        let mut state = self.world.state();
        let (name, kind) = (name(number), NewKind::File);
        let create = Command::Create { parent: Ino::ROOT, name, kind, mode: 0o644, umask: 0, cred: ROOT };
        let Reply::Attr(attr) = self.call(&mut state, create) else { panic!("cannot create a file") };
        let ino = attr.ino;
        let Reply::Granted(grant) = self.call(&mut state, Command::GrantWrite { ino }) else {
            panic!("no grant")
        };
        let file =
            File { ino, number, contents, row, is_partial: state.has_waste && state.random.percent(50) };
        let (offset, len) = (file.range().start, file.range().len() as u32);
        let (segments, size) = (vec![Segment { start: 0, len, extent: row.id, offset }], len.into());
        let content = Content::Segments { extents: vec![row], segments };
        let commit = Commit { ino, grant, applied: Dseq(1), content, size, mtime: None, kill_priv: false };
        // A mount acknowledges a commit before it sends it.
        let (time, expected, command) = (state.time_of_day(), Expected::Success, Command::Commit(commit));
        let journal = Command::Journal { commands: vec![Journaled { time, expected, command }] };
        let outcome = match self.call(&mut state, journal) {
            Reply::Journaled { differs: None, .. } => state.model.committed(file),
            refused => Err(format!("the commit of extent {} was refused: {refused:?}", row.id)),
        };
        tracing::trace!(at = ?state.now(), extent = %row.id, group = %row.group, "commit");
        state.count("files written");
        outcome.unwrap_or_else(|text| state.violated(text));
        self.extents.committed(row.id);
        file
    }

    async fn delete(&self, file: &File) {
        self.world.driver().await;
        let mut state = self.world.state();
        if state.model.files.remove(&file.key()).is_none() {
            return;
        }
        let unlink =
            Command::Unlink { parent: Ino::ROOT, name: name(file.number), pinned: false, cred: ROOT };
        let reply = self.call(&mut state, unlink);
        assert!(matches!(reply, Reply::Removed(_)), "cannot delete a file: {reply:?}");
        while state.run(Command::Reclaim { volume: self.session.volume, steps: 1000 }) != Reply::Left(0) {}
        tracing::trace!(at = ?state.now(), extent = %file.row.id, "unlink");
        state.count("files deleted");
    }

    /// Reads a file, starting from the row of its commit, which may be long out of date. Wrong bytes are a violation.
    pub(super) async fn read(&self, file: &File) -> Result<(), ReadExtentError> {
        let current = || async {
            self.world.pause(0..4).await;
            self.world.driver().await;
            CurrentRow::ask(file.row.id, |query| std::future::ready(Some(self.world.state().query(&query))))
                .await
        };
        let bytes = self.extents.read_following(&file.row, file.range(), current).await?;
        let mut state = self.world.state();
        state.count("files read");
        if bytes != file.contents.bytes()[file.range().start as usize..file.range().end as usize] {
            state.violated(format!("a read of extent {} returned wrong bytes", file.row.id));
        }
        Ok(())
    }

    /// A read may wait, but it fails only if the file was deleted or a fault has destroyed copies.
    async fn read_while_faults_last(&self, file: &File) {
        let Some(Err(error)) = self.world.within(READ_PATIENCE, self.read(file)).await else { return };
        let mut state = self.world.state();
        if state.model.files.contains_key(&file.key()) && !state.is_harmed {
            state.violated(format!("a read failed although no fault has destroyed a copy: {error}"));
        }
    }

    fn call(&self, state: &mut State, command: Command) -> Reply {
        let mut sequence = self.sequence.lock();
        *sequence += 1;
        let SessionInfo { volume, session, epoch, .. } = self.session;
        state.apply(Envelope {
            slot: Some(SlotRef { volume, session, epoch, slot: 0, seq: *sequence }),
            command,
        })
    }
}

/// The map of a file that consists of this extent.
fn whole(row: &ExtentRow) -> Vec<Segment> {
    vec![Segment { start: 0, len: row.plain_len, extent: row.id, offset: 0 }]
}

fn name(number: u64) -> Vec<u8> {
    format!("file-{number}").into_bytes()
}
