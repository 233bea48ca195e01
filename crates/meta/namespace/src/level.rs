//! The feature level: the newest set of commands and rows that every member of the cluster supports.

use alloc::{format, vec};
use types::{FEATURE_LEVEL, Feature};

use crate::command::Reply;
use crate::keys;
use crate::overlay::Overlay;
use crate::query::{Answer, Query};
use crate::row;
use crate::row::placement::Level;
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// The committed feature level.
///
/// # Errors
/// The row cannot be read.
pub fn feature_level(rows: &dyn Rows) -> Result<u32, RowsError> {
    Ok(row::get::<Level>(rows, &keys::level())?.map_or(0, |row| row.level))
}

/// Whether the committed level includes a feature.
pub(crate) fn has_feature(rows: &dyn Rows, feature: Feature) -> Result<bool, RowsError> {
    Ok(feature.is_in(feature_level(rows)?))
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

/// Whether an answer to [`row_of_level`] shows a level that includes a feature.
pub fn shows_feature(answer: &Answer, feature: Feature) -> bool {
    matches!(answer, Answer::Rows(rows) if level_in(rows).is_ok_and(|level| feature.is_in(level)))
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
