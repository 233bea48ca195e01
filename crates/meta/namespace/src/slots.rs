//! Command slots, which apply a command exactly once however often it is sent (RFC 8881, section 2.10.6).
//!
//! A mount that gets no reply cannot know whether its command was applied, so it sends the command again, perhaps to a
//! new leader. Each session has 256 slots, with one command in flight in each. A slot's row stores the sequence number,
//! the digest and the reply of its last command, and is written atomically with that command's changes.
//!
//! The sequence number decides what happens to a command:
//!
//! - One above the slot's: the command is new, and runs. Its reply is stored even if it is a refusal.
//! - Equal to the slot's: it is a retry, and gets the stored reply. With another digest, it is `SlotMisuse`.
//! - Lower: it is a late duplicate, and gets `ReplyGone`.
//! - Anything higher: a number is missing, which is `SlotMisuse`. Nothing is stored.
//!
//! Before that, the session must be open and have the command's epoch. Otherwise the reply is `Fenced`, and nothing is
//! stored.
//!
//! # Pipelined batches
//!
//! These rules also keep the order of several journal batches in flight in one slot. [`PIPELINED_BATCHES`] adds two:
//!
//! - No batch follows one whose result differed from the mount's. So `ReplyGone` proves that a batch was applied in full.
//! - In an exclusive session, a reply with results moves to a row of its own when the next batch replaces it. It stays there for
//!   at least [`JOURNAL_BATCHES_MAX`] batches.

use alloc::vec;
use alloc::vec::Vec;
use planted_bugs::Bug;
use types::{Errno, Feature, Nanos, VolumeId};

use crate::apply::run;
use crate::bucket::Lookup;
use crate::command::{Command, Envelope, Reply, SlotRef};
use crate::encoding::digest;
use crate::intent;
use crate::keys;
use crate::level::{has_feature, level_in};
use crate::overlay::Overlay;
use crate::query::{Query, SessionInfo};
use crate::row;
use crate::row::session::{Session, Slot};
use crate::rows::RowsError;
use crate::wire::Last;

/// The most journal batches that a mount has in flight.
pub const JOURNAL_BATCHES_MAX: usize = 8;

/// The feature from which it may have more than one. Both concern the replies to batches, and have the same level.
pub const PIPELINED_BATCHES: Feature = Feature::FencedJournals;

/// Runs a command, or returns its stored reply if it is a retry.
pub(crate) fn once(over: &mut Overlay<'_>, now: Nanos, envelope: &Envelope) -> Result<Reply, RowsError> {
    let Some(slot) = envelope.slot else { return run(over, now, envelope) };
    if slot.session.0 >= 1 << 48 {
        return Ok(Reply::Fenced);
    }
    let session: Option<Session> = row::get(over, &keys::session(slot.volume, slot.session))?;
    let Some(session) = session.filter(|session| session.epoch == slot.epoch) else {
        return Ok(Reply::Fenced);
    };
    let key = keys::slot(slot.volume, slot.session, slot.slot);
    let last: Option<Slot> = row::get(over, &key)?;
    let last_seq = last.as_ref().map_or(0, |last| last.seq);
    let digest = digest(&envelope.command);
    let is_batch = matches!(envelope.command, Command::Journal { .. });
    let stored_reply = |used: Slot| if used.digest == digest { used.reply } else { Reply::SlotMisuse };
    match last {
        Some(last) if last.seq == slot.seq => return Ok(stored_reply(last)),
        _ if slot.seq < last_seq => {
            let kept: Option<Slot> = row::get(over, &kept_reply_key(slot, slot.seq))?;
            return Ok(kept.filter(|kept| kept.seq == slot.seq).map_or(Reply::ReplyGone, stored_reply));
        }
        _ if is_batch && slot.seq - last_seq > 1 && planted_bugs::is(Bug::BatchOvertakes) => {}
        // A sequence number is missing. This includes a slot's first command if its number is not 1.
        _ if slot.seq - last_seq != 1 => return Ok(Reply::SlotMisuse),
        Some(last) if is_batch => {
            let (has_results, has_differed) = match &last.reply {
                Reply::Journaled { replies, differs } => (!replies.is_empty(), differs.is_some()),
                _ => (false, false),
            };
            if has_differed && has_feature(over, PIPELINED_BATCHES)? {
                return Ok(Reply::SlotMisuse);
            }
            if has_results && !session.is_shared && has_feature(over, PIPELINED_BATCHES)? {
                over.put(kept_reply_key(slot, last.seq), row::value(&last));
                over.set_savepoint();
            }
        }
        _ => {}
    }
    let is_blocked = session.is_shared && intent::uses_blocked_file(over, slot.volume, &envelope.command)?;
    let reply = if is_blocked { Reply::Failed(Errno::EIO) } else { run(over, now, envelope)? };
    let request = match &envelope.command {
        Command::ForRequest { request, .. } => Some(*request),
        _ => None,
    };
    let used = Slot { seq: slot.seq, digest, reply: reply.clone(), request: Last(request) };
    over.put(key, row::value(&used));
    over.set_savepoint();
    Ok(reply)
}

/// The key under which the reply to a slot's batch `seq` is kept. It is among the session's slots, and deleted with them.
fn kept_reply_key(slot: SlotRef, seq: u64) -> Vec<u8> {
    let mut key = keys::slot(slot.volume, slot.session, slot.slot);
    key.push((seq % JOURNAL_BATCHES_MAX as u64) as u8);
    key
}

/// Asks whether a volume's own partition has [`PIPELINED_BATCHES`]. It gets a new level a moment after partition 0.
pub fn lookup_pipelining(volume: VolumeId) -> Lookup<bool> {
    // The key of the volume row is included only to route the query to the volume's partition.
    (Query::RowsAt { keys: vec![keys::level(), keys::volume(volume)] }, |rows| {
        let level: Vec<_> = rows.iter().filter(|(key, _)| *key == keys::level()).cloned().collect();
        Ok(PIPELINED_BATCHES.is_in(level_in(&level)?))
    })
}

/// The last command of a command slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotUse {
    /// The slot's index.
    pub slot: u8,
    /// The command's sequence number.
    pub seq: u64,
    /// The ID of the kernel request that caused the command, if the command carried one.
    pub request: Option<u64>,
    /// The command's reply.
    pub reply: Reply,
}

/// Asks for the rows of a shared session's slots, which [`used_slots`] reads.
pub fn slots_of(session: &SessionInfo) -> Query {
    let from = keys::slots(session.volume, session.session);
    let to = keys::after(&from);
    Query::Rows { from, to, max: 1 << u8::BITS }
}

/// Decodes the answer to [`slots_of`].
///
/// # Errors
/// A row is not a slot row, or has a format that this release cannot read.
pub fn used_slots(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<SlotUse>, RowsError> {
    let used = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let Slot { seq, reply, request, .. } = row::parse(key, value)?;
        Ok(SlotUse { slot: key.last().copied().unwrap_or(0), seq, request: request.0, reply })
    };
    rows.iter().map(used).collect()
}
