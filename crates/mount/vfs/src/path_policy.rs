//! Resolves a file's storage policy from its own policy and those of its ancestor directories. The nearest
//! setting wins.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use namespace::{Answer, PathPolicies, Query};
use parking_lot::{Mutex, MutexGuard};
use types::{Errno, Ino, PathPolicy};

use crate::errno;
use crate::vfs::Vfs;
use crate::volume::Volume;

/// The most inodes whose policy is remembered.
const RESOLVED_MAX: usize = 16_384;

/// Bounds the walk to the root. Only concurrent renames could make it this long.
const DEPTH_MAX: usize = 1 << 16;

/// How long a flush waits for a policy lookup. On a shared mount the lookup may wait for another mount's
/// lease, while that mount waits for this flush.
const FLUSH_WAITS: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Known {
    generation: u32,
    own: Arc<PathPolicies>,
    resolved: HashMap<Ino, PathPolicy>,
    /// The newest files that were created without a name, each with its directory.
    unnamed: BTreeMap<Ino, Ino>,
}

/// A mount's cache of its volume's path policies.
#[derive(Default)]
pub(crate) struct PolicyCache(Mutex<Known>);

impl PolicyCache {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }
}

impl Volume {
    /// The policies that are set, with their generation; `None` if there are none.
    async fn path_policies(&self) -> Result<Option<(u32, Arc<PathPolicies>)>, Errno> {
        let generation = self.extents.paths().generation;
        if generation == 0 {
            return Ok(None);
        }
        if self.policies.known().generation != generation {
            // Bypass the metadata cache, which would never see a change of this row.
            let answer = self.session.session().read(namespace::row_of_path_policies(self.id())).await;
            let own = match answer.map_err(|error| self.session_failed(&error))? {
                Answer::Rows(rows) => namespace::path_policies(&rows).map_err(|_| Errno::EIO)?,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            let known = &mut *self.policies.known();
            (known.generation, known.own, known.resolved) = (generation, Arc::new(own), HashMap::new());
        }
        let known = self.policies.known();
        Ok((!known.own.is_empty()).then(|| (known.generation, Arc::clone(&known.own))))
    }

    /// The effective policy of an inode. An unlinked inode has only its own policy.
    pub(crate) async fn policy_of(&self, ino: Ino) -> Result<PathPolicy, Errno> {
        let Some((generation, own)) = self.path_policies().await? else { return Ok(PathPolicy::INHERIT) };
        let (mut chain, mut at) = (Vec::new(), ino);
        let mut policy = loop {
            let resolved = self.policies.known().resolved.get(&at).copied();
            if resolved.is_some() || at == Ino::ROOT || chain.len() == DEPTH_MAX {
                break resolved.unwrap_or_default();
            }
            chain.push(at);
            at = match self.ask(Query::Parent { volume: self.id(), ino: at }).await {
                Ok(Answer::Parent(parent)) => parent,
                Ok(other) => return Err(errno::of_wrong_answer(&other)),
                Err(Errno::ENOENT | Errno::ESTALE) => {
                    self.policies.known().unnamed.get(&at).copied().unwrap_or(Ino::ROOT)
                }
                Err(errno) => return Err(errno),
            };
        };
        let mut known = self.policies.known();
        if known.resolved.len() >= RESOLVED_MAX {
            known.resolved.clear();
        }
        for ino in chain.into_iter().rev() {
            policy = own.get(&ino).map_or(policy, |own| own.or(policy));
            if known.generation == generation {
                known.resolved.insert(ino, policy);
            }
        }
        Ok(policy)
    }

    /// Makes a nameless file follow the policy of the directory in which it was created.
    pub(crate) fn adopt_policy(&self, ino: Ino, directory: Ino) {
        let unnamed = &mut self.policies.known().unnamed;
        unnamed.insert(ino, directory);
        if unnamed.len() > RESOLVED_MAX {
            unnamed.pop_first();
        }
    }

    /// The policy for data that has to be stored now. If it cannot be looked up, the data gets the highest redundancy of the volume.
    pub(crate) async fn policy_for_write(&self, ino: Ino) -> PathPolicy {
        let paths = self.extents.paths();
        if paths.generation == 0 {
            return PathPolicy::INHERIT;
        }
        tokio::select! {
            biased;
            Ok(policy) = Box::pin(self.policy_of(ino)) => policy,
            () = async { self.clock.sleep(FLUSH_WAITS).await } => {
                let own = self.extents.redundancy(None).map_or(0, |own| own.tolerated());
                let higher = paths.schemes.into_iter().filter(|scheme| scheme.tolerated() > own);
                PathPolicy { redundancy: higher.max_by_key(|scheme| scheme.tolerated()), ..PathPolicy::INHERIT }
            }
        }
    }

    /// Whether two inodes have the same redundancy and device class, so that data can move between them without being
    /// rewritten.
    pub(crate) async fn has_same_labels(&self, one: Ino, other: Ino) -> Result<bool, Errno> {
        let paths = self.extents.paths();
        if one == other || paths.schemes.is_empty() && paths.classes.is_empty() {
            return Ok(true);
        }
        let (one, other) = (Box::pin(self.policy_of(one)).await?, Box::pin(self.policy_of(other)).await?);
        Ok(one.labels() == other.labels())
    }
}

impl Vfs {
    /// Fails with `EXDEV` if a rename would change the redundancy or the device class of stored data; mv(1) then copies it.
    /// Returns whether the two directories have different policies.
    pub(crate) async fn check_move(&self, (from, name): (Ino, &[u8]), to: Ino) -> Result<bool, Errno> {
        let volume = &self.volume;
        let Some((_, own)) = volume.path_policies().await?.filter(|_| from != to) else { return Ok(false) };
        let (old, new) = (volume.policy_of(from).await?, volume.policy_of(to).await?);
        if old.labels() != new.labels()
            && let Some(moved) = self.named(from, name).await?
            && own.get(&moved).is_none_or(|own| own.or(old).labels() != own.or(new).labels())
        {
            return Err(Errno::EXDEV);
        }
        Ok(old != new)
    }

    /// Drops the resolved policies, because an inode has moved to a directory with a different policy.
    pub(crate) fn forget_policies(&self) {
        self.volume.policies.known().resolved.clear();
    }
}
