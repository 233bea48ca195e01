//! Open sessions by their rows, which have more than [`Query::Sessions`] answers.

use alloc::vec;
use alloc::vec::Vec;
use types::{SessionId, VolumeId};

use crate::keys;
use crate::lease::Lease;
use crate::query::{Query, SessionInfo};
use crate::row;
use crate::row::session::Session;
use crate::rows::RowsError;

/// The most sessions of one volume that are listed.
const LISTED_MAX: u32 = 8_192;

/// An open session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenSession {
    /// Which one.
    pub info: SessionInfo,
    /// Other mounts may have the volume too.
    pub is_shared: bool,
    /// The highest lease that it may hold.
    pub leases: Lease,
    /// What it is for.
    pub kind: crate::SessionKind,
}

/// The query for the rows of a volume's sessions, which [`open_sessions`] decodes.
pub fn sessions_of(volume: VolumeId) -> Query {
    let from = keys::prefix(volume, keys::kind::SESSION);
    Query::Rows { to: keys::after(&from), from, max: LISTED_MAX }
}

/// The query for the row of a session, which exists as long as the session is open.
pub fn row_of_session(session: &SessionInfo) -> Query {
    row_of_session_id(session.volume, session.session)
}

/// As [`row_of_session`], by the session's number.
pub fn row_of_session_id(volume: VolumeId, session: SessionId) -> Query {
    Query::RowsAt { keys: vec![keys::session(volume, session)] }
}

/// The sessions of a volume, of the rows that [`sessions_of`] asks for.
///
/// # Errors
/// Rows that are not those of sessions, or of another release.
pub fn open_sessions(volume: VolumeId, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<OpenSession>, RowsError> {
    let one = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let session: Session = row::parse(key, value)?;
        let info = session.info(volume, SessionId(keys::last_u64(key)));
        Ok(OpenSession { info, is_shared: session.is_shared, leases: session.leases, kind: session.kind() })
    };
    rows.iter().map(one).collect()
}
