//! The names that a mount in the mode `close-to-open` remembers for a second.
//!
//! Nobody tells such a mount that a name is gone. If the kernel cached names, a write could follow a stale one into a removed file.
//! So every step of a path reaches the engine, which asks /proc what the caller is doing. A call that only examines gets a recent
//! answer, and so does an open for reading until its last step. All other lookups are current. A mount that is making changes
//! takes read leases on the directories of its paths, so that those cost no round trip.

use std::collections::HashMap;
use std::time::Duration;

use namespace::FileKind;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::{Consistency, Errno, Ino};
use vfs::{Call, Ctx, Listed, Op, Outcome};

use crate::lifetimes::{LIFETIME, Shown};
use crate::mount::{NO_TIME, SharedMount};
use crate::nodeid::NodeId;
use crate::references::Place;

/// The answers of the last second.
#[derive(Default)]
pub(crate) struct Recent(Mutex<State>);

#[derive(Default)]
struct State {
    names: HashMap<Place, (Asked, Ino)>,
    attrs: HashMap<Ino, (Asked, Shown)>,
    /// The kernel asks for the access ACL again after every lookup.
    acls: HashMap<Ino, (Asked, Result<Outcome, Errno>)>,
    /// Counts the beginnings and ends of this mount's changes. Each outdates all answers.
    changes: u64,
    last_change: Option<Instant>,
}

/// When an answer was asked for.
#[derive(Clone, Copy)]
struct Asked {
    time: Instant,
    changes: u64,
}

/// Lasts as long as a change.
pub(crate) struct Changing<'a>(&'a Recent);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.note_change();
    }
}

impl Asked {
    fn is_recent(self, changes: u64) -> bool {
        self.changes == changes && self.time.elapsed() < LIFETIME
    }
}

impl Recent {
    fn now(&self) -> Asked {
        Asked { time: Instant::now(), changes: self.0.lock().changes }
    }

    fn note(&self, asked: Asked, place: Place, shown: Shown) {
        let mut state = self.0.lock();
        state.names.insert(place, (asked, shown.attr.ino));
        state.attrs.insert(shown.attr.ino, (asked, shown));
    }

    fn note_change(&self) {
        let mut state = self.0.lock();
        (state.changes, state.last_change) = (state.changes + 1, Some(Instant::now()));
    }

    fn has_changed_lately(&self) -> bool {
        self.0.lock().last_change.is_some_and(|last| last.elapsed() < LIFETIME)
    }

    /// The file was opened, so older attributes must not come back.
    pub(crate) fn forget(&self, ino: Ino) {
        self.0.lock().attrs.remove(&ino);
    }

    fn find(&self, place: &Place) -> Option<Shown> {
        let state = self.0.lock();
        let (_, ino) = state.names.get(place).filter(|(asked, _)| asked.is_recent(state.changes))?;
        let (asked, shown) = state.attrs.get(ino).filter(|(asked, _)| asked.is_recent(state.changes))?;
        Some(Shown { age: asked.time.elapsed(), ..*shown })
    }

    fn acl(&self, ino: Ino) -> Option<Result<Outcome, Errno>> {
        let state = self.0.lock();
        state.acls.get(&ino).filter(|(asked, _)| asked.is_recent(state.changes)).map(|(_, acl)| acl.clone())
    }

    /// Forgets what is outdated. Call it about once a second.
    pub(crate) fn trim(&self) {
        let State { names, attrs, acls, changes, .. } = &mut *self.0.lock();
        names.retain(|_, (asked, _)| asked.is_recent(*changes));
        attrs.retain(|_, (asked, _)| asked.is_recent(*changes));
        acls.retain(|_, (asked, _)| asked.is_recent(*changes));
    }
}

impl SharedMount {
    pub(crate) fn remembers_names(&self) -> bool {
        self.leases().consistency() == Consistency::CloseToOpen
    }

    /// Outdates the recent answers if `op` changes anything. Those about an open file are never used, so its writes count when it
    /// is released.
    pub(crate) fn begin_change(&self, op: &Op) -> Option<Changing<'_>> {
        let is_change = match op {
            Op::Write { .. } => self.pages.is_none(),
            Op::Release { handle, .. } => handle.writes(),
            op => op.is_non_idempotent(),
        };
        (is_change && self.remembers_names()).then(|| {
            self.recent.note_change();
            Changing(&self.recent)
        })
    }

    /// Like [`SharedMount::find_shown`], but with a recent answer if the caller may get one.
    pub(crate) async fn find_recent(&self, ctx: Ctx, place: &Place) -> Result<Shown, Errno> {
        let is_enough = |shown: &Shown| match (self.call_now(ctx), shown.attr.kind) {
            (Some(Call::Examine | Call::OpenToRead), FileKind::Directory) => true,
            (Some(Call::Examine), _) => {
                !self.pages.as_ref().is_some_and(|pages| pages.is_open(NodeId(shown.attr.ino)))
            }
            _ => false,
        };
        if let Some(shown) = self.recent.find(place).filter(is_enough) {
            return Ok(shown);
        }
        let (asked, found) = (self.recent.now(), self.find_shown(ctx, place).await);
        let shown = found.inspect_err(|_| _ = self.recent.0.lock().names.remove(place))?;
        self.recent.note(asked, place.clone(), shown);
        // A mount that only reads takes no lease, and so delays nobody.
        if shown.attr.kind == FileKind::Directory && self.recent.has_changed_lately() {
            let acquired = self.leases().acquire_for_path(shown.attr.ino, place.parent.ino()).await;
            acquired.map_err(|error| self.vfs.session_failed(&error))?;
        }
        Ok(shown)
    }

    /// Lists a directory for a caller that is likely to examine its files next.
    pub(crate) async fn list_and_remember(&self, ctx: Ctx, dir: NodeId, op: Op) -> Result<Outcome, Errno> {
        let (asked, stamp) = (self.recent.now(), self.leases().stamp());
        let mut outcome = self.run(op, ctx).await?;
        let Outcome::Entries(entries) = &mut outcome else { return Ok(outcome) };
        for Listed { entry, ttl } in entries {
            let is_stable = !std::mem::replace(ttl, NO_TIME).attr.is_zero();
            if let Some(attr) = entry.attr.take() {
                let place = Place { parent: dir, name: entry.name.clone() };
                self.recent.note(asked, place, Shown { attr, is_stable, stamp, age: Duration::ZERO });
            }
        }
        Ok(outcome)
    }

    /// Reads the access ACL of an inode, or repeats a recent answer.
    pub(crate) async fn recent_acl(&self, ctx: Ctx, ino: Ino, op: Op) -> Result<Outcome, Errno> {
        if let Some(acl) = self.recent.acl(ino) {
            return acl;
        }
        let (asked, acl) = (self.recent.now(), self.run(op, ctx).await);
        if matches!(acl, Ok(_) | Err(Errno::ENODATA)) {
            self.recent.0.lock().acls.insert(ino, (asked, acl.clone()));
        }
        acl
    }
}
