//! Checks advisory file locks and queued lock requests.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use types::{SessionId, VolumeId};

use super::data::AnyBody;
use super::{Check, Fault};
use crate::keys::kind;
use crate::locks::keys::{self, LockKey};
use crate::locks::ranges;
use crate::row::lock::{Held, Owned, Place, Waiting, Watch, Watched};
use crate::rows::RowsError;

impl Check<'_> {
    /// Checks that each lock and each queued request has both its rows: one keyed by file, and one keyed by session.
    pub(super) fn locks(&mut self, sessions: &BTreeSet<SessionId>) -> Result<(), RowsError> {
        let mut found = Vec::new();
        self.each(kind::LOCK, |_, key, _: AnyBody| {
            found.extend(LockKey::of(key).map(|of| (key.to_vec(), of)))
        })?;
        let mut watches: Vec<Watch> = Vec::new();
        for (key, of) in found {
            let (session, other) = match of {
                LockKey::Held { ino, session, owner } => {
                    if self.one::<Held>(&key)?.is_some_and(|held| !ranges::are_sound(&held.ranges)) {
                        self.problem(&key, Fault::Overlap);
                    }
                    (session, Some(keys::owned(self.id, session, ino, owner)))
                }
                LockKey::Owned { session, ino, owner } => {
                    self.one::<Owned>(&key)?;
                    (session, Some(keys::held(self.id, ino, session, owner)))
                }
                LockKey::Queued { .. } => match self.one::<Waiting>(&key)? {
                    Some(waiting) => (waiting.session, Some(place_key(self.id, &waiting))),
                    None => continue,
                },
                LockKey::Waits { session, .. } => match self.one::<Place>(&key)? {
                    Some(Place { ino, kind, number }) => {
                        (session, Some(keys::queued(self.id, ino, kind, number)))
                    }
                    None => continue,
                },
                LockKey::Granted { session, .. } => (session, None),
                // A courtesy lock outlives its session, so the session is not checked.
                LockKey::Courtesy { .. } => {
                    self.one::<Held>(&key)?;
                    continue;
                }
                LockKey::Watches => {
                    watches = self.one(&key)?.unwrap_or_default();
                    continue;
                }
                // These rows follow the list of watches. Once their watch has ended, their session waits for reclaim again.
                LockKey::Watched { session, .. } => {
                    self.one::<Watched>(&key)?;
                    if watches.iter().any(|watch| watch.fenced == session) {
                        continue;
                    }
                    (session, None)
                }
            };
            if !sessions.contains(&session) {
                self.problem(&key, Fault::NoSession);
            }
            if let Some(other) = other
                && self.rows.get(&other)?.is_none()
            {
                self.problem(&key, Fault::HalfLock);
            }
        }
        Ok(())
    }
}

fn place_key(volume: VolumeId, waiting: &Waiting) -> Vec<u8> {
    keys::waits(volume, waiting.session, waiting.lock.owner.id, waiting.request)
}
