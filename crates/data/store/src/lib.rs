//! The fragment store of one disk: format, index, allocator, recovery.
//!
//! A disk is formatted once ([`format`]) and then opened ([`open`]) by one process at a time. An open disk consists of a
//! [`Store`], which callers share, and a [`Driver`], a future that must be run. The driver writes the callers' changes to
//! the journal, with one flush for all changes that arrived during the previous flush (group commit). docs/FORMATS/disk.md
//! describes the format.
//!
//! [`Superblock`], [`Header`] and [`Record`] are pure encodings, and the index and allocator are in-memory structures. A read
//! verifies the chain index → header → block checksums. The driver orders changes, and recovery replays them after a crash.
//!
//! | module | has |
//! |---|---|
//! | `fragments` | the interface of every fragment store |
//! | `mover` | the interface of a process that reads and writes the bucket |
//! | `disk`, `recovery` | formatting, opening and growing a disk; replay after a crash |
//! | `rebuild`, `scan` | rebuilding a damaged index; finding fragments by their headers |
//! | `signature` | the signature that `blkid` finds |
//! | `store`, `shared`, `error` | the API of an open disk; the state shared with the driver; errors |
//! | `admission`, `put_data` | the limit on puts in flight, and each volume's window; the checks of their data |
//! | `commit`, `record` | the driver: group commit of the journal, and its records |
//! | `copy` | storing the fragments of rebuilds as background I/O |
//! | `metadata_copy` | the space of the fragments that hold a copy of the metadata |
//! | `read`, `header`, `headers`, `verify` | verified reads; the fragment header; the header cache; the full scan for fsck |
//! | `salvage` | reading damaged fragments block by block, and joining what they still have |
//! | `index`, `checkpoint`, `checkpointer` | the fragment index; its on-disk checkpoint; checkpoint scheduling |
//! | `digest`, `listed` | digests of ranges of IDs, for comparing disks; the count of listed fragments |
//! | `alloc`, `room`, `freshener`, `bad` | block allocation; preallocation for a growing file; pre-written blocks; bad blocks |
//! | `superblock`, `roots`, `layout`, `bytes` | the superblock; its four copies; the disk's regions; integer encoding |
//! | `fetch`, `recode`, `survey`, `describe` | copying from another store; reconstructing a fragment from other stores; the IDs that a restore must skip; `dump` |

mod admission;
mod alloc;
mod bad;
mod bytes;
mod checkpoint;
mod checkpointer;
mod commit;
mod copy;
pub mod describe;
mod digest;
mod disk;
mod error;
mod fetch;
mod fragments;
mod freshener;
mod header;
mod headers;
mod index;
mod layout;
mod listed;
mod metadata_copy;
mod mover;
mod put_data;
mod read;
mod rebuild;
mod recode;
mod record;
mod recovery;
mod room;
mod roots;
mod salvage;
mod scan;
mod shared;
mod signature;
mod store;
mod superblock;
mod survey;
mod verify;

pub use checkpoint::{CheckpointRecord, Group, ShardPart};
pub use commit::Driver;
pub use digest::{DIGESTS_MAX, Digest, DigestRequest, Digests, ExtentKey, PART_MIN, RangeEnds, SlotKey};
pub use disk::{OpenOptions, RecoveryReport, format, grow, open};
pub use error::{CloseError, Damage, FormatError, GrowError, OpenError};
pub use fetch::{Fetch, FetchError, StorageAddress, StoreAddress, through};
pub use fragments::{
    Checked, DeleteError, FragmentInfo, FragmentStore, GroupUsage, ListError, Put, PutAck, PutError,
    ReadError, Space, StoreFuture, Verified,
};
pub use header::{Header, HeaderError, INLINE_MAX, STORED_MAX};
pub use heat::Temperature;
pub use index::{Entry, Run};
pub use layout::{ClusterId, DiskId, FormatOptions, Layout, Region, TooSmall};
pub use listed::fragments_listed;
pub use metadata_copy::METADATA_COPY;
pub use mover::{BucketError, BucketMover, Checksummed, MoverReport, Origin, Reader};
pub use recode::{Recode, Source, assemble, assemble_in_background, fragments_of, recode_through};
pub use record::{Record, RecordError};
pub use roots::{Copy, CopyError};
pub use salvage::{Examined, Expected, Flaws, Salvaged};
pub use store::Store;
pub use superblock::{CheckpointRef, OpenState, Superblock, SuperblockError};
pub use verify::{Progress, VerifyReport};
