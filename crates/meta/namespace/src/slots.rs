//! Command slots: a command applies once, however often it is sent (RFC 8881 section 2.10.6).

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

/// Runs the command, or answers what it was answered before.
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
        // Also the first of a slot, if it is not 1.
        _ if slot.seq - last_seq != 1 => return Ok(Reply::SlotMisuse),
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

/// What a command slot was used for last.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotUse {
    /// Which slot.
    pub slot: u8,
    /// The sequence that it has reached.
    pub seq: u64,
    /// The kernel's number of the request that asked for the command, if it was sent with one.
    pub request: Option<u64>,
    /// What the command was answered.
    pub reply: Reply,
}

/// Asks for the rows of a session's slots, which [`used_slots`] reads.
pub fn slots_of(session: &SessionInfo) -> Query {
    let from = keys::slots(session.volume, session.session);
    let to = keys::after(&from);
    Query::Rows { from, to, max: 1 << u8::BITS }
}

/// What the slots of a session were used for last, of the rows that [`slots_of`] asks for.
///
/// # Errors
/// Rows that are not those of slots, or of another release.
pub fn used_slots(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<SlotUse>, RowsError> {
    let used = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let Slot { seq, reply, request, .. } = row::parse(key, value)?;
        Ok(SlotUse { slot: key.last().copied().unwrap_or(0), seq, request: request.0, reply })
    };
    rows.iter().map(used).collect()
}
