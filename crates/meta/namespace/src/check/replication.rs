//! Checks one-way replications: their volumes, and the snapshots that they need.

use alloc::vec::Vec;

use super::{Check, Fault};
use crate::keys::{self, kind};
use crate::replication::stored::{self, Membership};
use crate::replication::{Replication, Role, Stage};
use crate::row::snapshot::Snapshot;
use crate::rows::RowsError;
use crate::snapshots;

impl Check<'_> {
    /// Checks that the volumes of each replication row (`p`) refer back to it, and that its snapshots exist.
    pub(super) fn replications(&mut self) -> Result<(), RowsError> {
        let mut all = Vec::new();
        self.each(kind::REPLICATION, |_, key, row: Replication| all.push((key.to_vec(), row)))?;
        for (key, state) in all {
            for volume in &state.volumes {
                let membership = self.one::<Membership>(&stored::membership_key(*volume))?;
                if membership.is_none_or(|membership| membership.replication != key[keys::PREFIX..]) {
                    self.problem(&key, Fault::BadReplication("lists a volume that does not belong to it"));
                }
            }
            for id in stored::held(&state) {
                if self.one::<Snapshot>(&snapshots::keys::snapshot(id))?.is_none_or(|row| row.is_deleted) {
                    self.problem(&key, Fault::BadReplication("needs a snapshot that is gone"));
                }
            }
        }
        Ok(())
    }

    /// Checks a volume's membership row (`C` class 6) against the replication that it names.
    pub(super) fn membership(&mut self, key: &[u8]) -> Result<(), RowsError> {
        let Some(Membership { replication, stage, .. }) = self.one(key)? else { return Ok(()) };
        let state = self.one::<Replication>(&stored::key(&replication))?;
        match state.filter(|state| state.volumes.contains(&self.id)) {
            None => self.problem(key, Fault::BadReplication("does not exist, or does not list the volume")),
            Some(state)
                if state.role != Role::Promoting && state.incoming.is_some() == (stage == Stage::Idle) =>
            {
                self.problem(key, Fault::BadReplication("and the volume disagree about the transfer"));
            }
            Some(_) => {}
        }
        Ok(())
    }
}
