//! The atimes of shared mounts, which change without a recall.
//!
//! A mount reports its reads some time after they happened, and other mounts may have changed the files meanwhile. The service and
//! every cache therefore apply the same rule, [`atime_after_read`].

use alloc::vec::Vec;
use types::{Errno, Ino, Nanos};

use crate::command::Reply;
use crate::row::{self, inode::Inode};
use crate::tx::{Fail, Outcome, Tx};

/// The most reads in one [`Command::TouchAll`](crate::Command::TouchAll).
pub const READS_PER_COMMAND: usize = 1_024;

/// An inode's atime after a read at the time `at`. It stays if the attributes were changed after the read, because that change may
/// have set it.
pub fn atime_after_read(atime: Nanos, mtime: Nanos, ctime: Nanos, at: Nanos) -> Nanos {
    if ctime <= at || mtime > at { atime.max(at) } else { atime }
}

/// An inode's row after a read at the time `at`. `None` if it stays as it is.
pub fn row_after_read(value: &[u8], at: Nanos) -> Option<Vec<u8>> {
    let mut inode: Inode = row::body(value).ok()?;
    let atime = atime_after_read(inode.atime, inode.mtime, inode.ctime, at);
    (atime != inode.atime).then(|| {
        inode.atime = atime;
        let mut changed = row::value(&inode);
        row::set_born(&mut changed, row::born(value));
        changed
    })
}

/// Applies [`Command::TouchAll`](crate::Command::TouchAll). The change counters stay the same, so that no cache becomes stale.
pub(crate) fn touch_all(tx: &mut Tx<'_, '_>, reads: &[(Ino, Nanos)]) -> Outcome<Reply> {
    if reads.len() > READS_PER_COMMAND {
        return Err(Errno::EINVAL.into());
    }
    for (ino, at) in reads {
        let at = tx.now.min(*at);
        let (before, after) = match tx.inode(*ino) {
            Ok(inode) => (inode.atime, atime_after_read(inode.atime, inode.mtime, inode.ctime, at)),
            Err(Fail::Errno(_)) => continue,
            Err(other) => return Err(other),
        };
        if after != before {
            tx.edit(*ino)?.atime = after;
        }
    }
    Ok(Reply::Done)
}
