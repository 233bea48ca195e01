//! The feature level: the newest set of commands and rows that every member of the cluster supports.

use alloc::{format, vec};

use crate::command::Reply;
use crate::keys;
use crate::overlay::Overlay;
use crate::query::Query;
use crate::row;
use crate::row::placement::Level;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// The highest feature level that this release supports. Release 0.1 has level 0, and release 0.2 has level 1.
///
/// A feature compares the committed level with the number that introduced it, never with this constant.
pub const FEATURE_LEVEL: u32 = 2;

/// The committed feature level.
///
/// # Errors
/// The row cannot be read.
pub fn feature_level(rows: &dyn Rows) -> Result<u32, RowsError> {
    Ok(row::get::<Level>(rows, &keys::level())?.map_or(0, |row| row.level))
}

/// The query for the row of the feature level, which exists from level 1 on.
pub fn row_of_level() -> Query {
    Query::RowsAt { keys: vec![keys::level()] }
}

/// The level in an answer to [`row_of_level`].
///
/// # Errors
/// If the row is damaged.
pub fn level_in(rows: &[(alloc::vec::Vec<u8>, alloc::vec::Vec<u8>)]) -> Result<u32, RowsError> {
    rows.first().map_or(Ok(0), |(key, value)| Ok(row::parse::<Level>(key, value)?.level))
}

pub(crate) fn raise(over: &mut Overlay<'_>, level: u32) -> Outcome<Reply> {
    if level > FEATURE_LEVEL {
        let why = format!(
            "the cluster is at feature level {level}, but this release supports only {FEATURE_LEVEL}; upgrade it"
        );
        return Err(RowsError(why).into());
    }
    if level > feature_level(over)? {
        over.put(keys::level(), row::value(&Level { level }));
    }
    Ok(Reply::Done)
}
