//! Presents the cache as rows for the service's state machine. Reading an uncached row fails, and the view
//! records what was missing.

use std::cell::RefCell;

use namespace::{RowOwner, Rows, RowsError};
use types::{ExtentId, Ino, VolumeId};

use super::cache::{Cache, Group, Seq};

/// Why a command or query could not run against the cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Missing {
    /// The inode's rows in this key range are not cached.
    Rows(Ino, Vec<u8>, Vec<u8>),
    /// A row that belongs to no inode is not cached.
    Shared(Vec<u8>),
    /// The inode is blocked until the service has replied to this command.
    Blocked(Ino, Seq),
    /// A shared mount lacks the lease for this inode.
    Unleased(Ino),
    /// The rows are of a kind that is never cached, so only the service can run the command or query.
    Foreign,
}

/// The cache as seen by one attempt to run a command or query.
pub(super) struct View<'a> {
    cache: &'a Cache,
    volume: VolumeId,
    acked: Seq,
    /// Extents that were never committed before.
    fresh: &'a [ExtentId],
    /// Keys that belong to no inode, and that were fetched for this command or query and found not to exist.
    absent: &'a [Vec<u8>],
    missing: RefCell<Option<Missing>>,
    /// On a shared mount: whether an inode's rows may be used.
    is_leased: Option<&'a dyn Fn(Ino) -> bool>,
}

impl<'a> View<'a> {
    pub(super) fn new(cache: &'a Cache, volume: VolumeId, acked: Seq) -> View<'a> {
        View { cache, volume, acked, fresh: &[], absent: &[], missing: RefCell::new(None), is_leased: None }
    }

    /// Declares new extents and absent keys, so that the view reports their rows as not existing.
    pub(super) fn with(self, fresh: &'a [ExtentId], absent: &'a [Vec<u8>]) -> View<'a> {
        View { fresh, absent, ..self }
    }

    /// Restricts the view to the inodes that `is_leased` accepts.
    pub(super) fn leased(self, is_leased: &'a dyn Fn(Ino) -> bool) -> View<'a> {
        View { is_leased: Some(is_leased), ..self }
    }

    /// The cause of the last failed read.
    pub(super) fn into_missing(self) -> Option<Missing> {
        self.missing.into_inner()
    }

    fn fail<T>(&self, missing: Missing) -> Result<T, RowsError> {
        *self.missing.borrow_mut() = Some(missing);
        Err(RowsError(String::from("a row is not cached")))
    }

    /// The inode's cached rows. Fails if the mount lacks the lease, or a pending command blocks the inode.
    fn group(&self, ino: Ino) -> Result<Option<&'a Group>, RowsError> {
        if self.is_leased.is_some_and(|is_leased| !is_leased(ino)) {
            return self.fail(Missing::Unleased(ino));
        }
        let group = self.cache.group(ino, self.acked);
        match group {
            Some(group) if group.blocked > self.acked => self.fail(Missing::Blocked(ino, group.blocked)),
            group => Ok(group),
        }
    }

    /// Fails unless the inode has no map rows.
    fn check_no_map(&self, ino: Ino) -> Result<(), RowsError> {
        match self.get(&namespace::inode_key(self.volume, ino))? {
            Some(row) if namespace::has_no_map(&row) => Ok(()),
            _ => self.fail(Missing::Foreign),
        }
    }
}

impl Rows for View<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        match namespace::home(key) {
            RowOwner::Inode(ino) => {
                let group = self.group(ino)?;
                match group.filter(|group| group.knows(key)) {
                    Some(group) => Ok(group.rows.get(key).cloned()),
                    None => {
                        let mut after = key.to_vec();
                        after.push(0);
                        self.fail(Missing::Rows(ino, key.to_vec(), after))
                    }
                }
            }
            // No lease covers a quota.
            RowOwner::Shared if self.is_leased.is_some() && namespace::is_quota_row(key) => {
                self.fail(Missing::Foreign)
            }
            RowOwner::Shared => match self.cache.shared(key) {
                Some(value) => Ok(Some(value.clone())),
                None if self.absent.iter().any(|absent| absent == key) => Ok(None),
                None => self.fail(Missing::Shared(key.to_vec())),
            },
            RowOwner::Map(ino) => self.check_no_map(ino).map(|()| None),
            RowOwner::Extent(id) if self.fresh.contains(&id) => Ok(None),
            RowOwner::Extent(_) | RowOwner::Reclaim => self.fail(Missing::Foreign),
        }
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        backward: bool,
        each: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), RowsError> {
        if from >= to {
            return Ok(());
        }
        let ino = match namespace::home(from) {
            RowOwner::Inode(ino) => ino,
            RowOwner::Map(ino) => return self.check_no_map(ino),
            // No command or query of a mount scans rows of the other kinds.
            _ => return self.fail(Missing::Foreign),
        };
        // A mount never scans a range that spans several inodes.
        if !namespace::ends_among_siblings(from, to) {
            return self.fail(Missing::Foreign);
        }
        let group = self.group(ino)?;
        let known = group.and_then(|group| Some((group, group.known_until(from, to)?)));
        let Some((group, until)) = known else {
            return self.fail(Missing::Rows(ino, from.to_vec(), to.to_vec()));
        };
        if backward {
            if until != to {
                return self.fail(Missing::Rows(ino, until.to_vec(), to.to_vec()));
            }
            let _all = group.range(from, to).rev().all(|(key, value)| each(key, value));
            return Ok(());
        }
        if group.range(from, until).all(|(key, value)| each(key, value)) && until != to {
            return self.fail(Missing::Rows(ino, until.to_vec(), to.to_vec()));
        }
        Ok(())
    }
}
