//! Checks sessions, the rows that they own, and the reclaim queue.

use alloc::collections::BTreeSet;
use types::SessionId;

use super::data::AnyBody;
use super::files::{Inodes, Window};
use super::tree::numbers;
use super::{Check, Fault};
use crate::keys::{self, class, kind};
use crate::row::reclaim::{DeadSession, Tail};
use crate::row::session::{Pinned, Session, Slot, Writer};
use crate::row::volume::Volume;
use crate::rows::RowsError;

/// The sessions that may own rows.
pub(super) struct Sessions {
    /// The open sessions, and the closed ones whose rows are still being reclaimed.
    known: BTreeSet<SessionId>,
    /// These and the staging session of a two-way volume, which has no row.
    with_staging: BTreeSet<SessionId>,
}

impl Check<'_> {
    /// Checks sessions, command slots, locks, and that all reclaim rows can be decoded.
    pub(super) fn sessions(&mut self, volume: &Volume) -> Result<Sessions, RowsError> {
        let mut sessions = BTreeSet::new();
        self.each(kind::SESSION, |check, key, row: Session| {
            let id = SessionId(keys::last_u64(key));
            if id >= volume.next_session || row.epoch >= volume.next_epoch {
                check.problem(key, Fault::NumberAhead);
            }
            sessions.insert(id);
        })?;
        self.each(kind::LEASE_SCOPE, |check, key, scope: crate::LeaseScope| {
            let is_of_evicted =
                !scope.write.is_empty() && scope == crate::LeaseScope::of_evicted(scope.lock_leases());
            if !is_of_evicted && !sessions.contains(&SessionId(keys::last_u64(key))) {
                check.problem(key, Fault::NoSession);
            }
        })?;
        self.each(kind::FENCED, |_, _, _: crate::FenceRecord| {})?;
        let mut lost = None;
        self.each(kind::RECLAIM, |check, key, _: AnyBody| {
            if key[keys::PREFIX] == class::SESSION {
                match check.one::<DeadSession>(key) {
                    Ok(_) if sessions.insert(SessionId(keys::last_u64(key))) => {}
                    Ok(_) => check.problem(key, Fault::NoSession),
                    Err(error) => lost = Some(error),
                }
            }
        })?;
        self.each(kind::SLOT, |check, key, _: Slot| {
            if !sessions.contains(&SessionId(numbers(key).0)) {
                check.problem(key, Fault::NoSession);
            }
        })?;
        lost.map_or(Ok(()), Err)?;
        let known = sessions.clone();
        sessions.extend(crate::two_way::is_two_way(self.rows, self.id)?.then_some(crate::two_way::STAGING));
        self.locks(&sessions)?;
        Ok(Sessions { known, with_staging: sessions })
    }

    /// Checks the reclaim rows, writer rows and pins of inodes.
    pub(super) fn holds(
        &mut self,
        window: &Window,
        sessions: &Sessions,
        inodes: &mut Inodes,
    ) -> Result<(), RowsError> {
        let (id, mut lost) = (self.id, None);
        let of_class = |class| window.keys_under(keys::reclaim_class(id, class));
        self.reread(&of_class(class::INODE), |check, key, _: AnyBody| {
            match inodes.get_mut(&keys::last_u64(key)) {
                Some(seen) if seen.inode.nlink == 0 => seen.condemned = true,
                _ => check.problem(key, Fault::HeldWithName),
            }
        })?;
        self.reread(&of_class(class::TAIL), |check, key, _: AnyBody| {
            match (inodes.get_mut(&keys::last_u64(key)), check.one::<Tail>(key)) {
                (Some(seen), Ok(Some(tail))) => {
                    let top = seen.inode.map_gen;
                    let sorted =
                        tail.cuts.is_sorted_by(|a, b| a.from < b.from && a.generation < b.generation);
                    if !sorted || tail.cuts.iter().any(|cut| cut.generation > top) {
                        check.problem(key, Fault::WrongFlag);
                    }
                    seen.has_tail = true;
                    seen.tail = tail;
                }
                (None, Ok(_)) => check.problem(key, Fault::NoInode),
                (_, Ok(None)) => {}
                (_, Err(error)) => lost = Some(error),
            }
        })?;
        self.each_in(&window.keys(id, kind::WRITER), |check, key, row: Writer| {
            if !sessions.known.contains(&row.session) {
                check.problem(key, Fault::NoSession);
            }
            match inodes.get(&keys::last_u64(key)) {
                Some(seen) if seen.inode.grant == row.grant => {}
                Some(_) => check.problem(key, Fault::WrongFlag),
                None => check.problem(key, Fault::NoInode),
            }
        })?;
        self.each_in(&window.keys(id, kind::PINNED), |check, key, row: Pinned| {
            if row.sessions.is_empty() || row.sessions.iter().any(|id| !sessions.with_staging.contains(id)) {
                check.problem(key, Fault::NoSession);
            }
            match inodes.get_mut(&keys::last_u64(key)) {
                Some(seen) if seen.inode.nlink == 0 => seen.pinned = true,
                _ => check.problem(key, Fault::HeldWithName),
            }
        })?;
        lost.map_or(Ok(()), Err)
    }
}
