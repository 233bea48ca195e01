//! Stores in the arena the replies that a mount has inherited from its fenced sessions.
//!
//! The requests with those replies must not run again, even if the engine dies or the next session is fenced
//! before they are answered. The kernel never reuses a request ID, so the replies of answered requests do no
//! harm, and only the newest replies are kept.

use arena::{Arena, INHERITED_MAX, MemoryFailed};
use namespace::Reply;
use types::Errno;

/// The most command replies that are stored. Each takes up to 300 bytes, and the remaining space is for the
/// IDs of accepted writes.
const REPLIES_MAX: usize = 2_048;

/// The reply to a write that a fenced session had accepted, and may have stored.
const UNCERTAIN: Reply = Reply::Failed(Errno::EIO);

/// Stores `replies`, and an `EIO` reply for each of the `accepted` write requests.
pub(super) fn store(arena: &Arena, replies: &[(u64, Reply)], accepted: &[u64]) -> Result<(), MemoryFailed> {
    // Any failure other than `UNCERTAIN` changed nothing, and must not hide a later attempt of its request.
    let is_final = |reply: &Reply| !matches!(reply, Reply::Failed(_) | Reply::Copied { bytes: 0, .. });
    let mut applied: Vec<(u64, &Reply)> =
        replies.iter().filter(|(_, reply)| is_final(reply)).map(|(unique, reply)| (*unique, reply)).collect();
    applied.sort_by_key(|(unique, _)| *unique);
    let earlier = replies.iter().filter(|(_, reply)| *reply == UNCERTAIN).map(|(unique, _)| *unique);
    let mut uncertain: Vec<u64> = earlier.chain(accepted.iter().copied()).collect();
    uncertain.sort_unstable();
    uncertain.dedup();

    let (failed, mut bytes) = (UNCERTAIN, Vec::new());
    let uncertain = uncertain.into_iter().rev().map(|unique| (unique, &failed));
    for (unique, reply) in applied.into_iter().rev().take(REPLIES_MAX).chain(uncertain) {
        let reply = namespace::encode_reply(reply);
        let entry = [&unique.to_le_bytes()[..], &(reply.len() as u32).to_le_bytes(), &reply].concat();
        if bytes.len() + entry.len() > INHERITED_MAX {
            break;
        }
        bytes.extend(entry);
    }
    arena.set_inherited_replies(&bytes)
}

/// The stored replies. If a request has two, the later reply counts.
pub(crate) fn inherited_replies(arena: &Arena) -> Result<Vec<(u64, Reply)>, MemoryFailed> {
    let bytes = arena.inherited_replies()?;
    let mut rest = &bytes[..];
    let next = || {
        let (unique, after) = rest.split_first_chunk::<8>()?;
        let (len, after) = after.split_first_chunk::<4>()?;
        let (reply, after) = after.split_at_checked(u32::from_le_bytes(*len) as usize)?;
        rest = after;
        Some((u64::from_le_bytes(*unique), namespace::decode_reply(reply).unwrap_or(UNCERTAIN)))
    };
    Ok(std::iter::from_fn(next).collect())
}
