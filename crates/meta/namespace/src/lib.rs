//! The state machine for a volume's files and directories.
//!
//! The crate is pure: it uses no clock, randomness or I/O. Time and IDs arrive with the [`Entry`], so applying the same
//! entries to the same rows always gives the same result. [`apply`] changes rows and [`query`] reads them.
//!
//! All state is in *rows*, the records of an ordered key-value store. One letter in each key says what kind of row it is,
//! such as `I` for an inode; `keys` lists the letters. An invalid command gets an error reply. A row that cannot be read
//! is a [`RowsError`], which stops the replica. Neither may cause a panic.
//!
//! Three terms recur. An inode is *pinned* while it has no link but a session may have it open. A *write grant* is a
//! fencing token for writes to one file. A *dseq* is the sequence number of a buffered write.
//!
//! | module | has |
//! |---|---|
//! | `command`, `wanted`, `reply` | commands, their parameters and their replies |
//! | `command_table` | the feature level, the encoding version and the route of every command |
//! | `apply`, `tx`, `overlay` | applying an entry: one transaction per command, rolled back if the command is refused |
//! | `time` | timestamps of changes, also when a clock steps back |
//! | `located`, `orphans` | queries of mounts: an extent's current location; the space of unlinked files that are still pinned |
//! | `slots`, `sessions`, `opened` | exactly-once commands; opening, closing and fencing sessions; the open sessions |
//! | `fenced` | the record of a fenced session, with which its mount resumes |
//! | `names`, `remove`, `rename`, `cycle` | directories: lookup, create, link; unlink, rmdir; renameat2; cycles of corrupt parents |
//! | `attrs`, `atimes`, `xattrs`, `acl` | attributes, the atimes of shared mounts, extended attributes, access control lists |
//! | `encrypted_values` | which link targets and attribute values clients encrypt, and their lengths as programs see them |
//! | `commit`, `write`, `map`, `truncate`, `fallocate`, `copy` | file data: writes of exclusive and shared mounts, the extent map, truncation, preallocation, range copies |
//! | `intent` | the intent log: small synced writes that no commit includes yet |
//! | `pace` | the messages with which a mount follows its volume, and gets its share of the limits |
//! | `stalled` | the marks on files whose writes a live mount cannot store |
//! | `lease`, `lease_scope`, `targets` | leases: their messages and commands; the durable bound on a session's leases; the inodes that commands and queries concern |
//! | `block` | the one file of a block volume, and the commands that would endanger it |
//! | `gateway` | the kinds of sessions that gateways have; the conditional replacement of a file |
//! | `rewrite`, `scattered` | compaction: committing it, and finding candidates |
//! | `packing` | repacking: the use of each page, carriers and their members |
//! | `backups` | holds that keep compacted extents alive for a metadata backup |
//! | `policy`, `fingerprints`, `volume_key` | state that mounts store for a storage policy: the index for deduplication; the wrapped key of an encrypted volume |
//! | `path_policies` | the storage policies of directories and files |
//! | `bucket` | the objects in the bucket, and the rows of a rebuilt cluster |
//! | `projects`, `owners`, `footprint` | directory quotas; user and group quotas; the limits on a volume's inodes and attribute bytes |
//! | `essential` | the commands that a service without free space still accepts |
//! | `lock`, `locks` | advisory file locks: request and info types; owners and the wait queue, locks under a lease, and those of fenced sessions |
//! | `reclaim`, [`dead_extents`], `leaving`, `deletion` | garbage collection of files and extents; paging through the dead ones; the space that it will free; volume deletion |
//! | `snapshots` | snapshots, clones, rollback and the trash |
//! | [`two_way`] | transactions, the ledger and the queries of two-way replication |
//! | [`replication`] | one-way replication: roles, the stream of a snapshot diff, and its import |
//! | [`backup_plans`] | volume backups: the snapshots that plans hold, and the fencing of their workers |
//! | `cluster`, `groups` | nodes and volumes; disks and placement groups |
//! | `changed` | which volumes have changed since a mark |
//! | `partitions` | which partition stores a volume; the rows of all partitions as one namespace |
//! | `level`, `placement` | the feature level; closed groups, slot moves, relocation of extents and the placement driver's records |
//! | `journal` | commands that an exclusive mount runs locally, on both the client and the service |
//! | `follow` | what a command that the service has run did to the directory that a shared mount caches |
//! | `query`, `cluster_rows`, `answer`, `typed`, `bounds`, `limits`, `files` | reads; typed access to their answers; limits of queries; limits of files and names; which files use which extents |
//! | `old_clients` | answers without the volume options that releases before 0.3 cannot decode |
//! | `inventory` | all names, inodes and quotas of a volume, for the export |
//! | `rows`, `row`, `keys`, `merged`, `memory` | the row store interface; row formats and keys; changes layered over stored rows; a store for tests |
//! | `encoding`, `wire` | encoding of commands, replies and queries |
//! | `check`, `describe`, `restored`, `skipped` | fsck; rows as text; ID allocation after a restore |
#![no_std]
extern crate alloc;

mod acl;
mod answer;
mod apply;
mod atimes;
mod attrs;
pub mod backup_plans;
mod backups;
mod block;
mod bounds;
mod bucket;
mod changed;
mod check;
mod cluster;
mod cluster_rows;
mod command;
mod command_table;
mod commit;
mod copy;
mod cycle;
pub mod dead_extents;
mod deletion;
mod describe;
mod encoding;
mod encrypted_values;
mod essential;
mod fallocate;
mod fenced;
mod files;
mod fingerprints;
mod follow;
mod footprint;
mod gateway;
mod groups;
mod intent;
mod inventory;
mod journal;
mod keys;
mod lease;
mod lease_scope;
mod leaving;
mod level;
pub mod limits;
mod located;
mod lock;
mod locks;
mod map;
mod memory;
mod merged;
mod names;
mod old_clients;
mod opened;
mod orphans;
mod overlay;
mod owners;
mod pace;
mod packing;
mod partitions;
mod path_policies;
mod placement;
mod policy;
mod projects;
mod query;
mod reclaim;
mod remove;
mod rename;
pub mod replication;
mod reply;
mod restored;
mod rewrite;
mod row;
mod rows;
mod scattered;
mod sessions;
mod skipped;
mod slots;
mod snapshots;
mod stalled;
mod targets;
#[cfg(test)]
mod tests;
mod time;
mod truncate;
pub mod two_way;
mod tx;
mod typed;
mod volume_key;
mod wanted;
pub mod wire;
mod write;
mod xattrs;

pub use acl::ACCESS_ACL;
pub use answer::{query, query_present};
pub use apply::apply;
pub use atimes::{READS_PER_COMMAND, atime_after_read, row_after_read};
pub use attrs::is_due_for_touch;
pub use backups::release::forget_backups;
pub use backups::rows::BackupState;
pub use backups::{
    BACKUP_RECORDS, BackupChange, BackupHolds, PROTECTED_BACKUPS_MAX, lookup_backup_holds,
    lookup_backup_records, outdates_backups,
};
pub use bounds::{MESSAGE_MAX, TooMany};
pub use bucket::change::BucketChange;
pub use bucket::rebuild::{RowsMut, keep_disks, leave_disks};
pub use bucket::{
    BucketCounters, Lookup, ObjectRow, ObjectState, RowChange, bucket_counters, covered_volumes, cut_of,
    objects_from, stored_extents,
};
pub use changed::{ChangeLog, ChangeMark, Changed, VolumeChanges};
pub use check::{Fault, PROBLEMS_MAX, Problem, check, extents};
pub use cluster::{VOLUME_NAME_MAX, is_volume_name, lookup_next_volume};
pub use command::{
    Command, Commit, Content, Cred, Entry, Envelope, FallocateMode, LeafCommand, NewKind, RenameMode, Reply,
    Segment, SetAttr, SetTime, SlotRef, XattrMode,
};
pub use cycle::CycleDetector;
pub use deletion::holds_data;
pub use describe::describe;
pub use encoding::{
    ENTRY_COMMANDS_MAX, decode_answer, decode_entry, decode_envelope, decode_journaled, decode_lease_request,
    decode_lease_response, decode_query, decode_reply, digest, encode_answer, encode_entry, encode_envelope,
    encode_journaled, encode_lease_request, encode_lease_response, encode_query, encode_reply,
};
pub use encrypted_values::{ENCRYPTION_OVERHEAD, ValueKind};
pub use fenced::{
    FenceRecord, JOURNAL_SLOT, LostLock, UNSENT_PER_COMMAND, fence_record, fenced_sessions,
    node_of_fence_query, row_of_fence_record, rows_of_fence_records,
};
pub use files::maps;
pub use fingerprints::{FINGERPRINTS_MAX, Fingerprint, fingerprinted, rows_of_fingerprints};
pub use follow::follow_directory;
pub use footprint::{attribute_bytes, attribute_bytes_of, volume_size, volume_size_of};
pub use gateway::{Expect, GATEWAY_INCARNATION, Publish, SessionKind, row_of_secret, volume_secret};
pub use groups::{GROUPS_MAX, GROUPS_MAX_AT_LEVEL_0};
pub use intent::abandoned::{Replay, has_left, loggers};
pub use intent::plan::ReplayPlan;
pub use intent::{
    INTENT_MAX, Intent, IntentCipher, LOGGED_WRITE_OVERHEAD, LoggedWrite, intents, logged_files,
    rows_of_intents, rows_of_logged_files,
};
pub use inventory::Inventory;
pub use journal::{
    Expected, JOURNAL_COMMANDS_MAX, Journaled, LeafReply, RowOwner, any_slot, ends_among_siblings,
    entries_of, has_no_map, home, inode_key, is_inode_row, is_quota_row, is_space_error, predict,
    predict_shared, siblings,
};
pub use keys::{NAMESPACE_TABLE, RAFT_TABLE, is_of_disks, volume_of_range};
pub use lease::{
    ATIMES_MOVED, Downgrade, FIRST_LOCK_LEASE, Flushed, InodeUse, LEASES_PER_MESSAGE, Lease, LeaseAction,
    LeaseRequest, LeaseResponse, REPLAY_WANTED, WHOLE_VOLUME, is_lock_lease, leased_inode, lock_lease,
};
pub use lease_scope::{InoRanges, LeaseScope, lease_scopes, rows_of_lease_scopes};
pub use level::{feature_level, level_in, row_of_level, shows_feature};
pub use located::{Located, locate, row_of_extent, volume_of_extent_query};
pub use lock::{Lock, LockInfo, LockKind, LockOwner, LockRange};
pub use locks::answer::{
    HeldLock, LockedFile, granted_requests, granted_to, held_locks, is_granted_to, locked_by, locked_files,
    rows_of_locks,
};
pub use locks::leased::{LEASED_RANGES_MAX, LockTable, coalesce_locks};
pub use locks::ranges::{clear as clear_lock_range, set as set_lock_range};
pub use locks::watch::lookup_watched;
pub use memory::MemoryRows;
pub use merged::Merged;
pub use old_clients::{UnsupportedOption, adapt_for_old_client};
pub use opened::{OpenSession, open_sessions, row_of_session, row_of_session_id, sessions_of};
pub use orphans::{bytes_kept, rows_of_orphans};
pub use owners::rows::{
    account, accounts, decides_owner_quotas, owner_of_key, rows_of_accounts, rows_of_accounts_from,
    rows_of_quota_owners,
};
pub use owners::{Owner, OwnerKind, OwnerLimits};
pub use pace::{Demand, LimitShares, Pace};
pub use packing::candidates::{Candidate, Survivor, Waste};
pub use packing::rows::{ExtentSpace, FILL_PARTS, member_and_carrier, new_carrier};
pub use packing::{Carrier, MEMBERS_MAX, Moved, PackingChange};
pub use partitions::combined::{Combined, combine_row, forget_partitions};
pub use partitions::objects::{lookup_floor, lookup_objects, lookup_record, postpone_death};
pub use partitions::points::{KeyHome, key_in_point, merge_partitions};
pub use partitions::split::extract_partition;
pub use partitions::target::{Target, target};
pub use partitions::{
    PARTITIONS_MAX, PartitionChange, Partitions, lookup_nodes, lookup_partitions, lookup_restore,
    lookup_time, partitions,
};
pub use path_policies::{PATH_POLICIES_MAX, PathPolicies, Relabel, path_policies, row_of_path_policies};
pub use placement::answer::placement_record;
pub use placement::uses::{ExtentUse, MapPosition};
pub use placement::{
    FilePart, PlacementAnswer, PlacementChange, PlacementQuery, PlacementState, RECORD_KEY_MAX,
    RECORD_VALUE_MAX, Successor,
};
pub use policy::PolicyChange;
pub use projects::CAP_XATTR;
pub use query::{
    Answer, Attr, DirEntry, DiskRow, ExtentRow, FileKind, Found, FragmentedWindow, GroupRow, GroupSlot,
    MapSegment, Packed, Query, QuotaInfo, QuotaState, SessionInfo, SlotState, VolumeInfo,
};
pub use reclaim::needs_reclaim;
pub use reply::Unplaceable;
pub use row::account::{Account, Headroom, Usage};
pub use rows::{Batch, Rows, RowsError, Write};
pub use skipped::{epoch_by_clock, generation, skip_used_numbers};
pub use slots::{JOURNAL_BATCHES_MAX, PIPELINED_BATCHES, SlotUse, lookup_pipelining, slots_of, used_slots};
pub use snapshots::flatten::{PendingCopy, pending_copy};
pub use snapshots::trash::bytes as trash_bytes;
pub use snapshots::{
    CLONE_DEPTH_MAX, Catalog, DeletedPath, FLATTENED_ABOVE, FileChange, GROUP_VOLUMES_MAX, HeldSpace,
    HeldTally, OldReference, Retention, SNAPSHOTS_MAX, SnapshotAnswer, SnapshotChange, SnapshotId,
    SnapshotInfo, SnapshotQuery, Trashed,
};
pub use stalled::{BufferedWrites, FoundMark, Mark};
pub use targets::{TargetName, Targets};
pub use time::{is_far_ahead, next_time};
pub use typed::AnswerError;
pub use types::FEATURE_LEVEL;
pub use volume_key::{
    EarlierKey, KeyChange, has_room_for_key, lookup_expires_keys, lookup_keeps_keys, lookup_keys,
    reads_earlier_keys, row_of_key, wrapped_key,
};
pub use wire::DecodeError;
