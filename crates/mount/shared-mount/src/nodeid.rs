//! Node IDs, by which the kernel refers to inodes. A node ID is normally the inode number. An *alias* sets additional
//! high bits, so the kernel treats it as a different inode, although stat(2) shows the same number. `references`
//! explains when an alias is used.

use types::Ino;
use vfs::Op;

/// Inode numbers count up from 1 and stay below this bit; the alias is above.
const ALIAS_SHIFT: u32 = 56;

/// How many node IDs a file may have, and how many of a directory's are found after a failover.
const FIRST: u8 = 4;

/// A node ID, in the type that [`Op`] has for it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct NodeId(pub(crate) Ino);

impl NodeId {
    /// All node IDs that a directory may have, starting with its inode number.
    pub(crate) fn all_of(ino: Ino) -> impl Iterator<Item = NodeId> {
        (0..=u8::MAX).map(move |alias| NodeId(Ino(ino.0 | u64::from(alias) << ALIAS_SHIFT)))
    }

    /// All node IDs that a file may have, which are the first few of a directory's.
    pub(crate) fn first_of(ino: Ino) -> impl Iterator<Item = NodeId> {
        NodeId::all_of(ino).take(FIRST.into())
    }

    /// Whether this is the inode's own number. For an alias, the kernel caches only mapped pages.
    pub(crate) fn is_primary(self) -> bool {
        self.0 == self.ino()
    }

    pub(crate) fn ino(self) -> Ino {
        Ino(self.0.0 & ((1 << ALIAS_SHIFT) - 1))
    }
}

/// Replaces an operation's node IDs with inode numbers, except for parents and reference counts, where the exact ID
/// matters. Returns the node ID that the operation targets; for a copy, that of the destination.
pub(crate) fn resolve(op: &mut Op) -> NodeId {
    let resolve = |ino: &mut Ino| NodeId(std::mem::replace(ino, NodeId(*ino).ino()));
    match op {
        Op::Lookup { parent: id, .. }
        | Op::Forget { ino: id, .. }
        | Op::UndoLookup { ino: id }
        | Op::Create { parent: id, .. }
        | Op::Rename { parent: id, .. } => NodeId(*id),
        Op::SyncFs | Op::SyncAccepted => NodeId(Ino::ROOT),
        Op::CopyRange { ino, to, .. } => {
            resolve(ino);
            resolve(to)
        }
        Op::CreateNameless { parent: ino, .. }
        | Op::Unlink { parent: ino, .. }
        | Op::Rmdir { parent: ino, .. }
        | Op::GetAttr { ino }
        | Op::SetAttr { ino, .. }
        | Op::ReadLink { ino }
        | Op::Link { ino, .. }
        | Op::Open { ino, .. }
        | Op::Read { ino, .. }
        | Op::Write { ino, .. }
        | Op::Flush { ino, .. }
        | Op::Release { ino, .. }
        | Op::GetLock { ino, .. }
        | Op::SetLock { ino, .. }
        | Op::Unlock { ino, .. }
        | Op::Fsync { ino, .. }
        | Op::Persist { ino }
        | Op::OpenDir { ino }
        | Op::ReadDir { ino, .. }
        | Op::ReleaseDir { ino, .. }
        | Op::FsyncDir { ino, .. }
        | Op::StatFs { ino }
        | Op::SetXattr { ino, .. }
        | Op::GetXattr { ino, .. }
        | Op::ListXattr { ino }
        | Op::RemoveXattr { ino, .. }
        | Op::Seek { ino, .. }
        | Op::Warm { ino, .. }
        | Op::Fallocate { ino, .. } => resolve(ino),
    }
}
