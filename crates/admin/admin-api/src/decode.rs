//! The decoders of the largest documents. Together they are about two megabytes of code, which these plain functions keep from
//! being compiled in each process's crate, and again for each kind of input.

use serde_json::{Result, from_slice};
use status::Report;
use status::admin::{AdminAnswer, AdminCall};

/// Decodes an administrative request.
pub fn call(json: &[u8]) -> Result<AdminCall> {
    from_slice(json)
}

/// Decodes the answer to an administrative request.
pub fn answer(json: &[u8]) -> Result<AdminAnswer> {
    from_slice(json)
}

/// Decodes a status document.
pub fn report(json: &[u8]) -> Result<Report> {
    from_slice(json)
}
