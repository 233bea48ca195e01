//! The path policies of a receiving volume.

use std::collections::BTreeMap;
use std::sync::Arc;

use meta_client::MetaService;
use namespace::{Answer, PathPolicies, Query};
use parking_lot::Mutex;
use types::{Ino, PathPolicy, VolumeId, VolumeOptions};

use crate::{Error, Site};

/// Deeper than any tree that is not being moved under the walk.
const DEPTH_MAX: usize = 1 << 16;

/// Looks up the policies of files. It remembers the directories that it has seen, so it is for one page of a transfer.
pub struct Paths {
    service: Arc<dyn MetaService>,
    volume: VolumeId,
    /// The volume's options at the time of the policies.
    pub options: VolumeOptions,
    own: PathPolicies,
    /// The directories that inodes are about to get.
    planned: BTreeMap<Ino, Ino>,
    resolved: Mutex<BTreeMap<Ino, PathPolicy>>,
}

impl Paths {
    /// Reads the policies that a volume has now.
    ///
    /// # Errors
    /// The metadata service does not answer.
    pub async fn read(site: &Site, volume: VolumeId) -> Result<Paths, Error> {
        let service = Arc::clone(&site.service);
        let options = service.read(Query::Volume { volume }).await?.into_volume()?.options;
        let mut own = PathPolicies::new();
        if options.paths.generation > 0 {
            let rows = service.read(namespace::row_of_path_policies(volume)).await?.into_rows()?;
            own = namespace::path_policies(&rows).map_err(Error::unavailable)?;
        }
        Ok(Paths { service, volume, options, own, planned: BTreeMap::new(), resolved: Mutex::default() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.own.is_empty()
    }

    /// Whether some path has a redundancy or a device class of its own.
    pub fn has_labels(&self) -> bool {
        self.own.values().any(|policy| policy.labels() != (None, None))
    }

    /// Forgets the tree as it was, and assumes that some inodes are in other directories.
    pub(crate) fn assume(&mut self, planned: BTreeMap<Ino, Ino>) {
        (self.planned, self.resolved) = (planned, Mutex::default());
    }

    /// An inode's own policy, completed by those of the directories above it.
    ///
    /// # Errors
    /// The metadata service does not answer.
    pub async fn policy(&self, mut ino: Ino) -> Result<PathPolicy, Error> {
        let mut chain = Vec::new();
        let mut policy = loop {
            let known = self.resolved.lock().get(&ino).copied();
            if known.is_some() || self.is_empty() || ino == Ino::ROOT || chain.len() == DEPTH_MAX {
                break known.unwrap_or_default();
            }
            chain.push(ino);
            ino = self.parent(ino).await?;
        };
        for ino in chain.into_iter().rev() {
            policy = self.own.get(&ino).map_or(policy, |own| own.or(policy));
            self.resolved.lock().insert(ino, policy);
        }
        Ok(policy)
    }

    /// The root for an inode without a name.
    async fn parent(&self, ino: Ino) -> Result<Ino, Error> {
        if let Some(parent) = self.planned.get(&ino) {
            return Ok(*parent);
        }
        Ok(match self.service.read(Query::Parent { volume: self.volume, ino }).await? {
            Answer::Parent(parent) => parent,
            _ => Ino::ROOT,
        })
    }

    pub(crate) async fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Option<Ino>, Error> {
        let query = Query::Lookup { volume: self.volume, parent, name: name.to_vec() };
        Ok(if let Answer::Attr(attr) = self.service.read(query).await? { Some(attr.ino) } else { None })
    }
}
