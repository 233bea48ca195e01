//! The kernel's lookup counts, and the release of orphans.
//!
//! An inode that loses its last name, on any mount, is kept for each session, because the kernel there may have it open. Each mount
//! releases the orphans that its kernel has forgotten (FUSE_FORGET).

use std::collections::{BTreeSet, HashMap};
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use namespace::{Answer, Attr, Command, Query};
use tokio::sync::Notify;
use types::{Errno, Ino};
use vfs::errno;

use crate::through::Through;

/// Orphans that are checked per query.
const INODES: u32 = 1_000;

/// A future of inodes.
pub type InodesLater = Pin<Box<dyn Future<Output = Vec<Ino>> + Send>>;

/// Returns those of the given inodes to which the kernel still refers.
pub type AskKernel = Arc<dyn Fn(Vec<Ino>) -> InodesLater + Send + Sync>;

/// A directory, and a name in it.
pub type EntryName = (Ino, Vec<u8>);

/// A future without a result.
pub type DoneLater = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Drops the kernel's unused dentries of inodes that were moved or removed by other mounts; it would keep them, and the inodes with
/// them, until it needs memory. With each inode comes the name by which the kernel has it, if no other inode has that name now.
/// Must not wait for a request.
pub type PruneKernel = Arc<dyn Fn(Vec<(Ino, Option<EntryName>)>) -> DoneLater + Send + Sync>;

/// The state of an inode while the kernel refers to it: its lookup count, the size that a write guesses first, and its last name.
#[derive(Default)]
struct Reference {
    count: u64,
    size: u64,
    is_nameless: bool,
    place: Option<EntryName>,
}

/// The lookup counts from replies of this process.
#[derive(Default)]
pub(crate) struct References(Mutex<HashMap<Ino, Reference>>);

impl References {
    fn map(&self) -> MutexGuard<'_, HashMap<Ino, Reference>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn len(&self) -> usize {
        self.map().len()
    }

    /// Adds one to the lookup count of an inode that was found by a name. Returns its name before, if that was another one.
    pub(crate) fn add(&self, attr: &Attr, place: Option<EntryName>) -> Option<EntryName> {
        let mut map = self.map();
        let reference = map.entry(attr.ino).or_default();
        reference.count += 1;
        reference.size = attr.size;
        match place.is_some() && reference.place != place {
            true => std::mem::replace(&mut reference.place, place),
            false => None,
        }
    }

    /// The kernel has moved its dentry of an inode.
    pub(crate) fn set_place(&self, ino: Ino, place: Option<EntryName>) {
        if let Some(reference) = self.map().get_mut(&ino) {
            reference.place = place;
        }
    }

    fn place_of(&self, ino: Ino) -> Option<EntryName> {
        self.map().get(&ino)?.place.clone()
    }

    /// FUSE_FORGET: subtracts from the lookup count. It may be over the known count, which lacks the replies of an earlier process.
    pub(crate) fn drop_some(&self, ino: Ino, count: u64) {
        let mut map = self.map();
        if let Some(reference) = map.get_mut(&ino) {
            reference.count = reference.count.saturating_sub(count);
            if reference.count == 0 {
                map.remove(&ino);
            }
        }
    }

    /// The last known size of a file: a guess, since other mounts change it.
    pub(crate) fn size_seen(&self, ino: Ino) -> u64 {
        self.map().get(&ino).map_or(0, |reference| reference.size)
    }

    pub(crate) fn note_size(&self, attr: &Attr) {
        if let Some(reference) = self.map().get_mut(&attr.ino) {
            reference.size = attr.size;
        }
    }

    /// Marks an inode that this mount has created without a name (`O_TMPFILE`), or that it has given one.
    pub(crate) fn set_nameless(&self, ino: Ino, is_nameless: bool) {
        if let Some(reference) = self.map().get_mut(&ino) {
            reference.is_nameless = is_nameless;
        }
    }

    pub(crate) fn is_nameless(&self, ino: Ino) -> bool {
        self.map().get(&ino).is_some_and(|reference| reference.is_nameless)
    }

    fn has(&self, ino: Ino) -> bool {
        self.map().contains_key(&ino)
    }
}

/// Operations in flight whose reply may give the kernel a reference to an inode.
#[derive(Default)]
pub(crate) struct Entering {
    running: Mutex<(u64, BTreeSet<u64>)>,
    ended: Notify,
}

/// Such an operation, until it is dropped.
pub(crate) struct Entry<'a> {
    of: &'a Entering,
    number: u64,
}

impl Entering {
    fn running(&self) -> MutexGuard<'_, (u64, BTreeSet<u64>)> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self) -> Entry<'_> {
        let mut running = self.running();
        running.0 += 1;
        let number = running.0;
        running.1.insert(number);
        Entry { of: self, number }
    }

    /// Resolves when all operations that are running now have ended.
    async fn pass(&self) {
        let last = self.running().0;
        loop {
            // Created before the check, or an end in between would be missed.
            let ended = self.ended.notified();
            if self.running().1.first().is_none_or(|first| *first > last) {
                return;
            }
            ended.await;
        }
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.of.running().1.remove(&self.number);
        self.of.ended.notify_waiters();
    }
}

impl Through {
    /// Has the kernel forget those of these orphans that are not open.
    async fn prune(&self, orphans: Vec<Ino>) -> Result<(), Errno> {
        let mut pruned = Vec::with_capacity(orphans.len());
        for ino in orphans {
            let mut place = self.references.place_of(ino);
            if let Some((parent, name)) = place.clone() {
                match self.ask(Query::Lookup { volume: self.volume(), parent, name }).await {
                    // The dentry goes when the kernel looks the new inode up.
                    Ok(_) => place = None,
                    Err(Errno::EIO) => return Err(Errno::EIO),
                    Err(_) => self.references.set_place(ino, None),
                }
            }
            pruned.push((ino, place));
        }
        if !pruned.is_empty() {
            (self.prune_kernel)(pruned).await;
        }
        Ok(())
    }

    /// Releases orphans that the kernel has forgotten. Returns how many.
    pub(crate) async fn give_up_forgotten(&self) -> Result<usize, Errno> {
        let (volume, session) = (self.volume(), self.session.session().info().session);
        let (mut after, mut given_up) = (Ino(0), 0);
        loop {
            let found = match self.ask(Query::Pinned { volume, session, after, max: INODES }).await? {
                Answer::Inodes(found) => found,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            let Some(last) = found.last().copied() else { return Ok(given_up) };
            let is_end = found.len() < INODES as usize;
            // An operation that began earlier may have looked one of them up when it still had its name.
            self.entering.pass().await;
            let (mut used, mut inos): (Vec<Ino>, Vec<Ino>) =
                found.into_iter().partition(|ino| self.references.has(*ino));
            if let Some(ask_kernel) = self.before.as_ref().filter(|_| !inos.is_empty()) {
                let known = ask_kernel(inos.clone()).await;
                inos.retain(|ino| !known.contains(ino));
                used.extend(known);
            }
            self.prune(used).await?;
            if !inos.is_empty() {
                given_up += inos.len();
                let unpinned = self.session.session().call(Command::UnpinAll { inos }).await;
                unpinned.map_err(|error| self.no_answer(&error))?;
            }
            if is_end {
                return Ok(given_up);
            }
            after = last;
        }
    }
}
