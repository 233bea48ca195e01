//! The commands, queries and answers of two-way replication as bytes.

use super::{Attributes, Name, Node, Piece, Source, Step, TwoWayAnswer, TwoWayChange, TwoWayQuery};
use crate::wire::{wire_enum, wire_struct};

wire_struct!(Name { parent, name });
wire_struct!(Attributes { mode, uid, gid, xattrs });
wire_struct!(Node { ino, kind, names, attributes, size, mtime, ctime, change, digest });
wire_struct!(Piece { start, len, source });
wire_enum!(Source { 0 => Hole, 1 => Unwritten, 2 => Inline(bytes), 3 => Extent(row, offset) });

wire_enum!(Step {
    1 => Expect(key, value),
    2 => Put(key, value),
    3 => ExpectUnchanged(ino, change),
    4 => ExpectMetadata(ino, digest),
    5 => Create(ino, name, kind),
    6 => Stage(ino),
    7 => Unstage(ino),
    8 => Link(ino, name),
    9 => Remove(ino, name),
    10 => Move(ino, old, new),
    11 => SetAttributes(ino, attributes),
    12 => SetMtime(ino, time),
    13 => SetSize(ino, size),
    14 => Fill(ino, pieces),
});

wire_enum!(TwoWayChange {
    1 => Transaction(steps),
    2 => Snapshot(name, is_flushed),
    3 => DeleteSnapshot(number),
    4 => ReserveInodes(count),
});

wire_enum!(TwoWayQuery {
    1 => Get(keys),
    2 => Scan(first, max),
    3 => Snapshots,
    4 => Nodes(at, inos),
    5 => Pieces(at, ino, start, max),
    6 => Changed { from, to, cursor, look },
});

wire_enum!(TwoWayAnswer {
    1 => Values(values),
    2 => Entries(entries),
    3 => Snapshots(snapshots),
    4 => Nodes(nodes),
    5 => Pieces(pieces, has_more),
    6 => Changed(inos, next),
});
