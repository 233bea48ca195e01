//! Keeps commands out of the log until their feature level is committed, because an older replica would stop at them.

use std::sync::atomic::Ordering;

use meta_client::{CallError, MetaFuture, MetaService};
use meta_raft::RowStore;
use namespace::{Answer, Command, Envelope, Reply, SnapshotChange};
use types::Errno;

use super::Service;

impl Service {
    /// Logs and applies a command, if the partition has its level.
    pub(super) fn propose(&self, envelope: Envelope) -> MetaFuture<Reply> {
        let needed = envelope.command.level();
        if self.has_level(needed) {
            return self.running.log(&self.leading, envelope);
        }
        // The refusal rests on a confirmed read, because a deposed leader may have missed the raise.
        let (level, partitions) = (self.read(namespace::row_of_level()), self.partitions());
        Box::pin(async move {
            let is_raised = matches!(level.await?, Answer::Rows(rows)
                if namespace::level_in(&rows).is_ok_and(|level| level >= needed));
            let why = format!(
                "the command needs feature level {needed}; `holdfast status` shows what holds it back"
            );
            if is_raised || (partitions?.own != 0 && waits_for_partition(&envelope)) {
                Err(CallError::Lost(why))
            } else if envelope.slot.is_some() {
                // A reply would tell the mount that the slot's sequence number was used.
                Err(CallError::Refused(why))
            } else {
                Ok(Reply::Failed(Errno::EOPNOTSUPP))
            }
        })
    }

    fn has_level(&self, needed: u32) -> bool {
        self.known_level.load(Ordering::Relaxed) >= needed
            || self.running.rows.feature_level().is_ok_and(|level| {
                self.known_level.fetch_max(level, Ordering::Relaxed);
                level >= needed
            })
    }
}

/// Whether the sender must retry in a partition that lacks the level. It goes by the level of partition 0, which the
/// others get a moment later, and a refusal would end a mount or a restore.
fn waits_for_partition(envelope: &Envelope) -> bool {
    envelope.slot.is_some()
        || matches!(
            envelope.command,
            Command::FenceSession { .. }
                | Command::ReopenBeside { .. }
                | Command::Snapshot(SnapshotChange::Replication(_))
        )
}
