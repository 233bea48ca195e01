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
//! - Anything higher: the client has skipped a number, which is `SlotMisuse`.
//!
//! Before that, the session must be open and have the command's epoch. Otherwise the reply is `Fenced`, and nothing is
//! stored.

use alloc::vec::Vec;
use types::{Errno, Nanos};

use crate::apply::run;
use crate::command::{Command, Envelope, Reply};
use crate::encoding::digest;
use crate::intent;
use crate::keys;
use crate::overlay::Overlay;
use crate::query::{Query, SessionInfo};
use crate::row;
use crate::row::session::{Session, Slot};
use crate::rows::RowsError;
use crate::wire::Last;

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
    match last {
        Some(last) if last.seq == slot.seq => {
            return Ok(if last.digest == digest { last.reply } else { Reply::SlotMisuse });
        }
        _ if slot.seq < last_seq => return Ok(Reply::ReplyGone),
        // A sequence number was skipped. This includes a slot's first command if its number is not 1.
        _ if slot.seq - last_seq != 1 => return Ok(Reply::SlotMisuse),
        _ => {}
    }
    debug_assert_eq!(last_seq.checked_add(1), Some(slot.seq), "only a slot's next command runs");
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

/// Asks for the rows of a session's slots, which [`used_slots`] reads.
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
