//! Ends the sessions of nodes that are gone, although they are in nobody's way.
//!
//! A node that is cut off looks like one that is gone, even if it was removed. So only a session that loses nothing expires: a shared
//! one without a write lease and without removed files. Its mount resumes if it is still there.

use std::collections::BTreeSet;
use std::time::Duration;

use meta_client::CallError;
use namespace::{Command, Envelope, Lease, OpenSession, SessionKind, row_of_session_id};
use types::{SessionId, VolumeId};

use super::{Inner, SILENT};

/// The silence after which such a session expires if nobody has removed its node.
pub(super) const EXPIRED: Duration = Duration::from_secs(3600);

impl Inner {
    /// Whether a session has been silent for long enough, and can have no unsynced writes.
    pub(super) fn is_expired(&self, open: &OpenSession, departed: &BTreeSet<u64>) -> bool {
        let least = if departed.contains(&open.info.node) { SILENT } else { EXPIRED };
        open.kind == SessionKind::Mount
            && open.is_shared
            && open.leases != Lease::Write
            && self.silence_of(open) >= least
    }

    /// Closes a session if it is still expired, keeps no removed files, and could resume.
    pub(super) async fn expire(
        &self,
        volume: VolumeId,
        session: SessionId,
        departed: &BTreeSet<u64>,
    ) -> Result<(), CallError> {
        let command = meta_client::fence_command(self.service.as_ref(), volume, session).await?;
        if !matches!(command, Command::FenceSession { .. }) || self.keeps_files(volume, session).await? {
            return Ok(());
        }
        // Last, so that the command is logged before a node that returns now can get a write lease.
        let open = self.read_sessions(volume, row_of_session_id(volume, session)).await?;
        if let Some(open) = open.first().filter(|open| self.is_expired(open, departed)) {
            let node = format!("{:016x}", open.info.node);
            tracing::info!(%volume, %session, node, "closing the idle session of a node that is gone");
            self.service.call_promised(Envelope { slot: None, command }).await?;
        }
        Ok(())
    }
}
