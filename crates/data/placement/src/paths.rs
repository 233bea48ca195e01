//! The policies of a volume's directories and files, as the metadata has them now.

use std::collections::BTreeMap;

use namespace::{Answer, DeletedPath, PathPolicies, Query, SnapshotQuery};
use types::{Feature, Ino, PathPolicy, VolumeId};

use crate::driver::{Driver, DriverError};

/// A bound on directory depth that only concurrent renames can make a lookup reach.
const DEPTH_MAX: usize = 1 << 16;

/// Looks up policies. It remembers the directories that it has seen, so it is for one request or one step of a job.
pub(crate) struct Paths<'a> {
    driver: &'a Driver,
    volume: VolumeId,
    /// The policies that are set.
    pub(crate) own: PathPolicies,
    resolved: BTreeMap<Ino, PathPolicy>,
}

impl<'a> Paths<'a> {
    pub(crate) async fn of(driver: &'a Driver, volume: VolumeId) -> Result<Paths<'a>, DriverError> {
        let rows = driver.service().read(namespace::row_of_path_policies(volume)).await?.into_rows()?;
        let own = namespace::path_policies(&rows)?;
        Ok(Paths { driver, volume, own, resolved: BTreeMap::new() })
    }

    /// The directory of an inode's first name, or the root if it has none.
    pub(crate) async fn parent(&self, ino: Ino) -> Result<Ino, DriverError> {
        Ok(match self.driver.service().read(Query::Parent { volume: self.volume, ino }).await? {
            Answer::Parent(parent) => parent,
            _ => Ino::ROOT,
        })
    }

    /// An inode's own policy, completed by those of the directories above it.
    pub(crate) async fn policy(&mut self, ino: Ino) -> Result<PathPolicy, DriverError> {
        let (mut chain, mut at) = (Vec::new(), ino);
        while !self.own.is_empty()
            && at != Ino::ROOT
            && !self.resolved.contains_key(&at)
            && chain.len() < DEPTH_MAX
        {
            chain.push(at);
            at = self.parent(at).await?;
        }
        let mut policy = self.resolved.get(&at).copied().unwrap_or_default();
        for ino in chain.into_iter().rev() {
            policy = self.own.get(&ino).map_or(policy, |own| own.or(policy));
            self.resolved.insert(ino, policy);
        }
        Ok(policy)
    }

    /// The inode at a path from the volume's root. Symbolic links are not followed.
    pub(crate) async fn find(&self, path: &str) -> Result<Option<Ino>, DriverError> {
        let mut at = Ino::ROOT;
        for name in path.split('/').filter(|name| !["", "."].contains(name)) {
            let lookup = Query::Lookup { volume: self.volume, parent: at, name: name.into() };
            let Answer::Attr(attr) = self.driver.service().read(lookup).await? else { return Ok(None) };
            at = attr.ino;
        }
        Ok(Some(at))
    }

    /// The policies that are set, without those of deleted paths that no snapshot contains.
    pub(crate) async fn in_use(self) -> Result<PathPolicies, DriverError> {
        let mut policies = self.own;
        for path in
            self.driver.deleted_paths(self.volume).await?.iter().filter(|path| path.snapshot.is_none())
        {
            policies.remove(&path.ino);
        }
        Ok(policies)
    }

    /// The policies that apply to any file: that of the root, and those [in use](Paths::in_use) with what they inherit.
    pub(crate) async fn effective(mut self) -> Result<Vec<PathPolicy>, DriverError> {
        let mut effective = BTreeMap::new();
        for ino in Vec::from_iter(self.own.keys().copied()) {
            effective.insert(ino, self.policy(ino).await?);
        }
        let in_use = if effective.is_empty() { PathPolicies::default() } else { self.in_use().await? };
        effective.retain(|ino, _| in_use.contains_key(ino));
        Ok([PathPolicy::INHERIT].into_iter().chain(effective.into_values()).collect())
    }

    /// The path of an inode, unless it was removed.
    pub(crate) async fn path(&self, ino: Ino) -> Result<Option<String>, DriverError> {
        Ok(match self.driver.service().read(Query::Path { volume: self.volume, ino }).await? {
            Answer::Bytes(path) => Some(String::from_utf8_lossy(&path).into_owned()),
            _ => None,
        })
    }
}

impl Driver {
    /// Whether the deleted paths and the map rows of a volume's snapshots can be queried. Below feature level 2, another
    /// metadata partition may have a leader that does not know these queries.
    pub(crate) fn can_query_snapshots(&self, volume: VolumeId) -> bool {
        self.has(Feature::SharedRedundancy) || self.service().partition_of(volume) == 0
    }

    /// The deleted directories and files of a volume that have a policy, as far as they are known.
    pub(crate) async fn deleted_paths(&self, volume: VolumeId) -> Result<Vec<DeletedPath>, DriverError> {
        if !self.can_query_snapshots(volume) {
            return Ok(Vec::new());
        }
        let query = Query::Snapshots(SnapshotQuery::DeletedPaths(volume));
        Ok(self.service().read(query).await?.into_deleted_paths()?)
    }
}
