//! Abandoned intents: those of a shared mount whose session was closed before it committed them.
//!
//! The lease server blocks their files. Any other mount may replay them, without a lease and even several at once, because each
//! [`Replay`] is a compare-and-swap on the inode.

use alloc::vec::Vec;
use types::{Dseq, Errno, Ino, SessionId, VolumeId};

use super::{Marker, marker};
use crate::command::{Commit, Reply};
use crate::opened::OpenSession;
use crate::rows::{Rows, RowsError};
use crate::tx::{Outcome, Tx};
use crate::wire::wire_struct;
use crate::{commit, journal, keys, row};

/// The commit of a file's abandoned intents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replay {
    /// The sequence number of the file's last committed write, which the mount read before it read the intents.
    pub applied: Dseq,
    /// The file's change counter at that time.
    pub change: u64,
    /// The commit of the logged writes after `applied`. It may stop after any of them.
    pub commit: Commit,
}

wire_struct!(Replay { applied, change, commit });

/// Applies a replay. `ESTALE` if the file has changed since it was read, or has no abandoned intents.
pub(crate) fn replay(tx: &mut Tx<'_, '_>, session: SessionId, replay: &Replay) -> Outcome<Reply> {
    let Replay { applied, change, ref commit } = *replay;
    let inode = tx.inode(commit.ino)?;
    let is_current = (inode.applied, inode.change) == (applied, change) && applied < commit.applied;
    if !is_current || !is_abandoned(&*tx.over, tx.id, commit.ino)? {
        return Err(Errno::ESTALE.into());
    }
    // The mount has no lease, so its clock may be behind the file's times. Use at least the service's time.
    tx.now = tx.now.max(journal::applied_time(tx.over)?);
    // Commit as if under a lease: the logging mount held one, and may have used the initial grant. The flag is set here
    // because a replicator sends no journal, which would set it.
    tx.is_under_lease = true;
    commit::commit(tx, session, commit)
}

pub(super) fn is_abandoned(rows: &dyn Rows, volume: VolumeId, ino: Ino) -> Result<bool, RowsError> {
    Ok(match row::get::<Marker>(rows, &marker(volume, ino))?.map(|marker| marker.0) {
        Some(Some(logger)) => rows.get(&keys::session(volume, logger))?.is_none(),
        Some(None) => true,
        None => false,
    })
}

/// Whether an open session other than `session` has intents.
pub(crate) fn others_have_intents(tx: &Tx<'_, '_>, session: SessionId) -> Result<bool, RowsError> {
    let (prefix, mut loggers) =
        (keys::prefix(tx.id, keys::kind::LOGGED), alloc::collections::BTreeSet::new());
    row::scan(&*tx.over, &prefix, &keys::after(&prefix), false, &mut |_, marker: Marker| {
        loggers.extend(marker.0.filter(|logger| *logger != session));
        true
    })?;
    for logger in loggers {
        if tx.over.get(&keys::session(tx.id, logger))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The files in an answer to [`rows_of_logged_files`](super::rows_of_logged_files), each with the shared session that logged it.
///
/// # Errors
/// If a row is not a marker.
pub fn loggers(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<(Ino, Option<SessionId>)>, RowsError> {
    rows.iter()
        .map(|(key, value)| Ok((Ino(keys::last_u64(key)), row::parse::<Marker>(key, value)?.0)))
        .collect()
}

/// Whether the session that logged a file's intents is gone. `open` lists the volume's open sessions in ascending
/// order.
pub fn has_left(logger: Option<SessionId>, open: &[OpenSession]) -> bool {
    logger.is_none_or(|logger| open.binary_search_by_key(&logger, |open| open.info.session).is_err())
}
