//! The checks of requests that create or resize a block volume.

use types::block::{self, CONSISTENCY};
use types::{Consistency, VolumeOptions};
use volume_api::{ErrorCode, Refusal};

/// Checks the size of a volume, if it is a block volume. `None` stands for the capacity of the disks.
pub(crate) fn check_size(options: &VolumeOptions, bytes: Option<u64>) -> Result<(), Refusal> {
    match bytes {
        _ if !options.is_block() => Ok(()),
        Some(bytes) => block::check_size(bytes).map_err(|error| Refusal::new(ErrorCode::Invalid, error)),
        None => Err(Refusal::new(
            ErrorCode::Invalid,
            "a block volume cannot follow the capacity of the disks; give it a size, such as --size 20GiB",
        )),
    }
}

/// Refuses a consistency mode that a user has named for a block volume, unless it is the one that they all have.
pub(crate) fn check_consistency(options: &VolumeOptions, named: Option<Consistency>) -> Result<(), Refusal> {
    match named.filter(|mode| options.is_block() && *mode != CONSISTENCY) {
        Some(mode) => Err(Refusal::new(
            ErrorCode::Invalid,
            format!(
                "a block volume is always {CONSISTENCY}, and cannot be {mode}; leave out the consistency"
            ),
        )),
        None => Ok(()),
    }
}

/// Refuses a request for a new volume if one of the other mode has its name.
pub(crate) fn check_same_mode(
    name: &str,
    has: &VolumeOptions,
    wanted: &VolumeOptions,
) -> Result<(), Refusal> {
    if has.is_block() == wanted.is_block() {
        return Ok(());
    }
    let why = format!("volume {name} already exists as a {} volume; choose another name", has.mode());
    Err(Refusal::new(ErrorCode::Exists, why))
}
