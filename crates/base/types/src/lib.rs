//! Identifiers, sizes and errno values that every crate shares.
//!
//! This crate does no I/O and knows no formats. Its types give numbers a meaning, and its conversions report invalid values.
//!
//! | module | has |
//! |---|---|
//! | `ids` | the types of identifiers |
//! | `errno` | the errors of system calls |
//! | `feature` | the table of feature levels |
//! | `size`, `time` | byte counts and timestamps |
//! | `backoff` | pauses between retries |
//! | `volume_options`, `redundancy`, `reduction`, `consistency` | the options of a volume, and their text forms |
//! | `option_table`, `option_kind` | the table that describes each option, and the parsers of their values |
//! | `placement` | device classes, locality and spread: the options that say where data lies |
//! | `block` | block volumes: their file, its size and their space limit |
//! | `blocks` | sets of the blocks of an extent or a fragment |
//! | `kms` | the option `kmsKey`, and volume keys that a KMS wraps |
//! | `limits` | a volume's limits on throughput and operations, and its use of the read cache |
//! | `volume_changes` | the validated changes of a request to modify a volume |
//! | `path_policy` | the options that a directory or a file can override |
//! | `accounting` | whether a volume counts the usage of users and groups |
//! | `bucket` | a volume's use of the bucket, and places in it |
//! | `codec` | how an extent's stored bytes relate to its plaintext |
//! | `pages` | sets of the pages of an extent |
//! | `retention` | snapshot schedules and limits, and the time in the trash |
//! | `printable` | names as text that is safe to print |
//! | `spelling` | parsers for keywords, booleans and durations |

#![no_std]
extern crate alloc;

mod accounting;
mod backoff;
pub mod block;
mod blocks;
mod bucket;
mod codec;
mod consistency;
mod errno;
mod feature;
mod ids;
mod kms;
pub mod limits;
mod option_kind;
mod option_table;
mod pages;
mod path_policy;
mod placement;
mod printable;
mod reduction;
mod redundancy;
mod retention;
mod size;
pub mod spelling;
mod time;
mod volume_changes;
mod volume_options;

pub use accounting::Accounting;
pub use backoff::Backoff;
pub use blocks::BlockSet;
pub use bucket::{BlobKey, BlobRef, ObjectId, Tier};
pub use codec::{Codec, FRAMES_MAX};
pub use consistency::{Consistency, ConsistencyError};
pub use errno::Errno;
pub use feature::{FEATURE_LEVEL, Feature};
pub use ids::{
    Dseq, Epoch, ExtentId, FragmentId, FragmentKind, Grant, GroupId, Ino, LayoutId, SessionId, VolumeId,
};
pub use kms::KmsWrapped;
pub use option_kind::OptionKind;
pub use option_table::{OptionStorage, VOLUME_OPTIONS, VolumeOption};
pub use pages::{PAGES_MAX, PageSet};
pub use path_policy::{Labels, PathPolicy, PathSummary, label_bits, labels_from_bits};
pub use placement::{DeviceClass, Spread, VolumeLocality};
pub use printable::printable;
pub use reduction::{Compression, Encryption};
pub use redundancy::{COPIES_MAX, Redundancy, RedundancyError, SHARDS_MAX, copies};
pub use retention::{Period, RetentionError, Schedule, SnapshotLimit};
pub use size::{ByteOffset, ByteSize, SizeError};
pub use time::{Nanos, calendar};
pub use volume_changes::{NewSize, VolumeChanges};
pub use volume_options::{OptionError, OtherOptions, VolumeOptions};

/// The unit of checksums, of allocation and of file usage, in bytes.
pub const BLOCK: u64 = 4096;

/// The most plaintext that one extent may hold, in bytes.
pub const EXTENT_MAX: u64 = 1 << 20;

/// The most bytes of a file: offsets are an off_t.
pub const FILE_SIZE_MAX: u64 = i64::MAX as u64;
