//! Reads open sessions from their raw rows, which have more fields than the answer to [`Query::Sessions`].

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
    /// Its ID, epoch and node.
    pub info: SessionInfo,
    /// Whether other sessions may use the volume too.
    pub is_shared: bool,
    /// The highest lease that it may hold.
    pub leases: Lease,
    /// Whether it belongs to a mount or a gateway.
    pub kind: crate::SessionKind,
    /// Each of its extents with a lower counter is committed or abandoned.
    pub settled: u64,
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

/// Decodes the answer to [`sessions_of`].
///
/// # Errors
/// A row is not a session row, or has a format that this release cannot read.
pub fn open_sessions(volume: VolumeId, rows: &[(Vec<u8>, Vec<u8>)]) -> Result<Vec<OpenSession>, RowsError> {
    let one = |(key, value): &(Vec<u8>, Vec<u8>)| {
        let session: Session = row::parse(key, value)?;
        let info = session.info(volume, SessionId(keys::last_u64(key)));
        let Session { is_shared, leases, settled, .. } = session;
        Ok(OpenSession { info, is_shared, leases, kind: session.kind(), settled })
    };
    rows.iter().map(one).collect()
}
