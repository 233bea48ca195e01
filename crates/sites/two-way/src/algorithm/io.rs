//! What the caller provides: the volume's metadata and data, and the link to the peer.

use std::ops::Range;

use futures_util::future::BoxFuture;
use namespace::two_way::TwoWayChange;
use namespace::{Answer, ExtentRow, Query, Reply};
use types::{Ino, VolumeId};

use crate::algorithm::error::Error;
use crate::algorithm::protocol::{Request, Response};

/// The result of some I/O.
pub type Io<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The metadata service, for one volume.
pub trait Metadata: Sync {
    /// The volume.
    fn volume(&self) -> VolumeId;

    /// Runs a query.
    fn read(&self, query: Query) -> Io<'_, Answer>;

    /// Applies a command at most once, after the mounts have returned their leases on what it changes.
    fn change(&self, change: TwoWayChange) -> Io<'_, Reply>;
}

/// The volume's data.
pub trait Storage: Sync {
    /// Reads and verifies a range of an extent.
    fn load(&self, extent: ExtentRow, range: Range<u32>) -> Io<'_, Vec<u8>>;

    /// Stores up to 1 MiB durably, in one or more extents.
    fn seal<'a>(&'a self, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>>;

    /// As [`Storage::seal`], for data of the peer, under the policy of the present inode `place`. It may return extents that have
    /// these bytes already.
    fn store_arrival<'a>(&'a self, _place: Ino, bytes: &'a [u8]) -> Io<'a, Vec<ExtentRow>> {
        self.seal(bytes)
    }

    /// Whether the place of an arrival can matter.
    fn has_path_policies(&self) -> bool {
        false
    }

    /// Whether small files may be stored in their metadata.
    fn may_inline(&self) -> bool;

    /// Has the mounts commit what they have buffered. Returns whether all did.
    fn flush_mounts(&self) -> Io<'_, bool>;

    /// Called whenever each extent that was sealed so far is committed or given up.
    fn settle(&self) -> Io<'_, ()>;
}

/// The same volume at the other site.
pub trait Peer: Sync {
    /// Has the peer [`answer`](crate::algorithm::answer) a request. Several may be in flight.
    fn ask(&self, request: Request) -> Io<'_, Response>;
}

/// How reports name the two sites.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteNames {
    /// This site.
    pub ours: String,
    /// The peer.
    pub theirs: String,
}

/// How much is done in one step. Tests lower these.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Inodes in a page of changes.
    pub inodes: u16,
    /// Ranges in a page of changes, or of a file's map.
    pub pieces: u16,
    /// A file with more changed ranges than this is replaced, and its old inode is kept as a loser.
    pub pieces_in_place: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { inodes: 256, pieces: 1_024, pieces_in_place: 8_192 }
    }
}

/// One volume at this site.
#[derive(Clone, Copy)]
pub struct Site<'a> {
    /// Its metadata.
    pub metadata: &'a dyn Metadata,
    /// Its data.
    pub storage: &'a dyn Storage,
    /// The names for reports.
    pub names: &'a SiteNames,
    /// The sizes of steps.
    pub limits: Limits,
}
