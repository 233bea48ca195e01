//! The commands, queries and answers about snapshots as bytes.

use super::{
    Catalog, DeletedPath, FileChange, OldReference, Retention, SnapshotAnswer, SnapshotChange, SnapshotId,
    SnapshotInfo, SnapshotQuery, Trashed,
};
use crate::wire::{wire_enum, wire_struct};

wire_struct!(SnapshotId { volume, number });
wire_struct!(Retention { schedule, held_limit, trash_seconds });
wire_struct!(Trashed { since, seconds_left });
wire_struct!(SnapshotInfo { number, name, time, is_flushed, is_deleted, clones, size, used, inodes });
wire_struct!(FileChange { ino, kind, old_path, new_path, is_renamed, is_modified });
wire_struct!(DeletedPath { ino, snapshot });
wire_struct!(OldReference { extent, refs, bytes, born, died });
wire_struct!(Catalog {
    snapshots,
    source,
    depth,
    ancestors,
    is_flattening,
    is_rolling_back,
    is_pruning,
    retention,
    trashed
});

wire_enum!(SnapshotChange {
    1 => Create { name, volumes },
    2 => Delete(id),
    3 => Clone { source, name, limit, options },
    4 => Flatten(volume),
    5 => Rollback { to, saved_as },
    6 => SetRetention { volume, retention },
    7 => Trash { volume, seconds },
    8 => AgeTrash { volume, seconds_left },
    9 => Untrash { volume, name },
    10 => Purge(volume),
    11 => Replication(change),
    20 => BackupPlan(change),
});

wire_enum!(SnapshotQuery {
    1 => Catalog(volume),
    2 => Changes { from, to, cursor, look },
    3 => Held { volume, cursor, look },
    4 => CloneSession { volume, node },
    5 => Replication(query),
    6 => TwoWay(volume, query),
    20 => DeletedPaths(volume),
    21 => HasDataChanged(since),
    22 => BackupPlan(query),
});

wire_enum!(SnapshotAnswer {
    1 => Catalog(catalog),
    2 => Changes { changes, next },
    3 => Held { references, next },
    4 => CloneSession(session),
    5 => Replication(answer),
    6 => TwoWay(answer),
    20 => DeletedPaths(paths),
    21 => HasDataChanged(has_changed),
    22 => BackupPlan(answer),
});
