//! Lookups of many names in one round trip.

use namespace::{Answer, Attr, Found, Query};
use types::Errno;

use crate::attrs::exported;
use crate::caller::{Access, Caller};
use crate::volume::{Volume, unexpected};

/// The names in one query.
const BATCH: usize = 2048;

impl Volume {
    /// Looks up names, and reads one extended attribute of each inode without checking the permission for it.
    ///
    /// The result has an item for each name, `None` if it does not exist. It includes the writes of all other mounts, but not
    /// this gateway's own unstable writes. It takes no leases, and checks the caller's permission against `dir` as it is given.
    pub async fn lookup_many(
        &self,
        who: &Caller,
        dir: &Attr,
        names: Vec<Vec<u8>>,
        xattr: &[u8],
    ) -> Result<Vec<Option<Found>>, Errno> {
        self.require(who, dir, Access::EXECUTE).await?;
        let mut all: Vec<Option<Found>> = Vec::with_capacity(names.len());
        while all.len() < names.len() {
            let names = names[all.len()..].iter().take(BATCH).cloned().collect();
            match self
                .ask(Query::LookupMany { volume: self.id(), parent: dir.ino, names, xattr: xattr.to_vec() })
                .await?
            {
                Answer::Found(found) if !found.is_empty() => all.extend(found),
                _ => return Err(unexpected()),
            }
        }
        let show = |(attr, value): Found| -> Result<Found, Errno> {
            let value = value.map(|value| self.plain_xattr(attr.ino, xattr, value)).transpose()?;
            Ok((exported(attr), value))
        };
        all.into_iter().map(|found| found.map(show).transpose()).collect()
    }
}
