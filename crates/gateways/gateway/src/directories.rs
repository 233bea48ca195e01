//! Directories for a server that walks whole trees: reads that take no leases, and the settings of a directory.

use namespace::{Answer, Attr, Query};
use types::{Errno, Ino};
use vfs::{Op, Outcome};

use crate::attrs::{check_ino, stored_change};
use crate::caller::{Access, Caller};
use crate::names::Listing;
use crate::volume::{Volume, unexpected};

/// The cookie of `..`, after which the other entries begin.
const LAST_DOT: u64 = 2;

/// The number of changes that an inode has had. Adding a name to a directory counts as one, and so does removing a name.
pub fn change_count(attr: &Attr) -> u64 {
    stored_change(attr)
}

impl Volume {
    /// Lists up to `max` entries after a cookie, in one round trip and without a lease. The caller's permission is checked
    /// against `dir` as it is given.
    ///
    /// Unlike [`Volume::readdir`], it returns no attributes and neither `.` nor `..`, and it includes hidden names.
    pub async fn scan(&self, who: &Caller, dir: &Attr, after: u64, max: u32) -> Result<Listing, Errno> {
        self.require(who, dir, Access::READ).await?;
        // A caller may hold something that all volumes share while it continues a scan.
        match after {
            ..=LAST_DOT => self.pay_for_metadata().await,
            _ => self.owe_for_metadata(),
        }
        let (volume, ino) = (self.id(), dir.ino);
        let query = Query::ReadDir { volume, ino, after, max, attrs: false };
        let answer = self.finish(move |mount| async move {
            let vfs = mount.vfs();
            vfs.client().read_uncached(ino, query).await.map_err(|error| vfs.session_failed(&error))
        });
        match answer.await? {
            Answer::Entries(entries) => Ok(Listing { eof: entries.len() < max as usize, entries }),
            Answer::Failed(errno) => Err(errno),
            _ => Err(unexpected()),
        }
    }

    /// listxattr(2) as root.
    pub async fn xattr_names(&self, ino: Ino) -> Result<Vec<Vec<u8>>, Errno> {
        match self.run(Op::ListXattr { ino: check_ino(ino)? }).await? {
            Outcome::Names(names) => Ok(names),
            _ => Err(unexpected()),
        }
    }

    /// Whether a storage policy is set on this very inode. A policy that was set a moment ago counts too.
    pub async fn has_own_policy(&self, ino: Ino) -> Result<bool, Errno> {
        let query = namespace::row_of_path_policies(self.id());
        let answer = self.finish(|mount| async move {
            let vfs = mount.vfs();
            vfs.client().session().read(query).await.map_err(|error| vfs.session_failed(&error))
        });
        let Answer::Rows(rows) = answer.await? else { return Err(unexpected()) };
        Ok(namespace::path_policies(&rows).map_err(|_| Errno::EIO)?.contains_key(&ino))
    }
}
