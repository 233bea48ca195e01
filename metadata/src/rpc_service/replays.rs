//! Confines the commits of a node that may only read to the intents that it replays.
//!
//! The service sees where each logged write begins and ends, also on an encrypted volume. It never sees the bytes of an extent.

use std::collections::BTreeSet;

use meta_client::CallError;
use namespace::{Answer, Commit, Content, LoggedWrite, Query, Replay, SlotRef};
use types::{BLOCK, Dseq, VolumeId};

use super::Inner;

impl Inner {
    /// Whether a commit is that of the intents that an exclusive session has found, or repeats one. No other session can change
    /// the file meanwhile.
    pub(super) async fn commits_intents(&self, slot: SlotRef, commit: &Commit) -> Result<bool, CallError> {
        let SlotRef { volume, session, .. } = slot;
        let Answer::Rows(rows) = self.service.read(namespace::row_of_session_id(volume, session)).await?
        else {
            return Ok(false);
        };
        if namespace::open_sessions(volume, &rows).unwrap_or_default().iter().any(|open| open.is_shared) {
            return Ok(false);
        }
        // Before the attributes, because an earlier commit that is applied meanwhile moves intents into them.
        let mut writes = self.logged_writes(volume, commit, Dseq(0)).await?;
        let Answer::Attr(attr) = self.service.read(Query::GetAttr { volume, ino: commit.ino }).await? else {
            return Ok(true);
        };
        writes.retain(|write| write.dseq > attr.applied);
        Ok(attr.applied >= commit.applied || is_within(commit, &writes, attr.size))
    }

    /// The same for abandoned intents. The state machine refuses a replay whose file has changed since.
    pub(super) async fn replays_intents(&self, volume: VolumeId, replay: &Replay) -> Result<bool, CallError> {
        let commit = &replay.commit;
        let writes = self.logged_writes(volume, commit, replay.applied).await?;
        if writes.is_empty() {
            return Ok(false);
        }
        let answer = self.service.read(Query::GetAttr { volume, ino: commit.ino }).await?;
        Ok(matches!(answer, Answer::Attr(attr) if is_within(commit, &writes, attr.size)))
    }

    /// The logged writes above `after` that a commit claims to include, in order.
    async fn logged_writes(
        &self,
        volume: VolumeId,
        commit: &Commit,
        mut after: Dseq,
    ) -> Result<Vec<LoggedWrite>, CallError> {
        let mut writes = Vec::new();
        while after < commit.applied {
            let query = namespace::rows_of_intents(volume, commit.ino, after);
            let Answer::Rows(rows) = self.service.read(query).await? else { break };
            let (before, intents) = (after, namespace::intents(&rows).unwrap_or_default());
            for write in
                intents.into_iter().filter(|one| one.grant == commit.grant).flat_map(|one| one.writes)
            {
                if write.dseq > after {
                    after = write.dseq;
                    writes.push(write);
                }
            }
            if after == before {
                break;
            }
        }
        writes.retain(|write| write.dseq <= commit.applied);
        Ok(writes)
    }
}

/// Whether a commit changes no more of a file of `size` bytes than these writes do. A mount stores whole blocks.
fn is_within(commit: &Commit, writes: &[LoggedWrite], size: u64) -> bool {
    let blocks = |start: u64, len: u64| start / BLOCK..start.saturating_add(len).div_ceil(BLOCK);
    let logged: BTreeSet<u64> =
        writes.iter().flat_map(|write| blocks(write.offset, write.data.len() as u64)).collect();
    let is_logged = |start, len| blocks(start, len).all(|block| logged.contains(&block));
    let has_only_logged_blocks = match &commit.content {
        Content::Inline(bytes) => is_logged(0, bytes.len() as u64),
        Content::Segments { segments, .. } => {
            segments.iter().all(|one| is_logged(one.start, u64::from(one.len)))
        }
    };
    let end = writes.iter().map(|write| write.offset + write.data.len() as u64).fold(size, u64::max);
    has_only_logged_blocks
        && commit.size <= end
        && writes
            .last()
            .is_some_and(|last| last.dseq == commit.applied && (commit.kill_priv || !last.kill_priv))
}
