//! Invalidates cached names and attributes before their leases are returned.
//!
//! A name can be expired only after its caller has woken up (`wakeups`), and expiring it takes the directory's lock.
//! Either can take long: the caller may be starved of CPU, and a local unlink(2) may hold the lock while it waits for
//! the very mount that waits for this one. In that case the lease is returned anyway, and lookups in the directory are
//! held back until the name is expired (`gates`).

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use namespace::{Lease, WHOLE_VOLUME};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use types::{Backoff, Ino};
use vfs::Notice;

use super::lockers::Lockers;
use super::wakeups::{Wakeup, Wakeups};
use super::{GivenName, LIFETIME, Lifetimes, PATIENCE, WAKE_MAX, end_of};
use crate::mount::{Notify, SharedMount};
use crate::nodeid::NodeId;
use crate::references::Place;

/// The pause before retrying the invalidation of an inode that the kernel has not instantiated yet, and before the
/// second inspection of a caller.
const RETRY: Duration = Duration::from_millis(1);

/// The longest interval between two inspections of a caller that has not woken up.
const LOOK_MAX: Duration = Duration::from_millis(20);

type Names = Vec<Arc<GivenName>>;

/// Inodes, each with the replies that gave the kernel its attributes.
type Attributes = Vec<(Ino, Vec<Arc<Wakeup>>)>;

/// Returns when the kernel no longer uses these names. Without `notify` they are left to run out.
async fn expire(names: Names, wakeups: Arc<Wakeups>, lockers: Arc<Lockers>, notify: Option<Notify>) {
    let mut end = Instant::now();
    for name in &names {
        let mut backoff = Backoff::new(RETRY, LOOK_MAX);
        let at = loop {
            match wakeups.look(&name.wakeup) {
                Some(at) => break at,
                None => sleep(backoff.next_pause()).await,
            }
        };
        end = end.max(name.wakeup.end(at));
    }
    match notify {
        _ if names.is_empty() => {}
        Some(notify) => {
            let notices = names.iter().map(|name| Notice::Name(name.place.parent.0, name.place.name.clone()));
            lockers.expire(notices.collect(), &notify, end).await;
        }
        None => sleep_until(end).await,
    }
    names.iter().for_each(|name| name.is_expired.store(true, Ordering::Relaxed));
}

impl Lifetimes {
    /// What the kernel may be caching beyond the lowered leases: attributes and names.
    fn beyond(&self, lowered: &[(Ino, Lease)]) -> (Attributes, Names) {
        let (mut attrs, mut names) = (Vec::new(), Vec::new());
        let (all, now) = (self.given(), Instant::now());
        for (key, keeps) in lowered.iter().filter(|(_, keeps)| *keeps < Lease::Read) {
            let covered: Vec<_> = if *key == WHOLE_VOLUME {
                all.iter().collect()
            } else {
                all.get_key_value(key).into_iter().collect()
            };
            for (ino, given) in covered {
                // The kernel keeps an inode's ACL for as long as its name; see `getxattr`.
                let wakeups = given.attr.iter().chain(given.live_names(now).map(|name| &name.wakeup));
                let live: Vec<_> = wakeups.filter(|wakeup| !wakeup.is_over(now)).cloned().collect();
                attrs.extend((!live.is_empty()).then_some((*ino, live)));
                names.extend(given.live_names(now).filter(|_| *keeps == Lease::None).cloned());
            }
        }
        (attrs, names)
    }
}

impl SharedMount {
    /// Ends the lifetimes that the lowered leases no longer allow. Their return must have begun.
    pub(crate) async fn end_lifetimes(&self, lowered: &[(Ino, Lease)]) {
        let (attrs, names) = self.lifetimes.beyond(lowered);
        tokio::join!(self.end_attributes(attrs), self.end_names(names));
        for (ino, _) in lowered.iter().filter(|(_, keeps)| *keeps < Lease::Read) {
            if let Some(given) = self.lifetimes.given().get_mut(ino) {
                given.attr.clear();
            }
        }
    }

    /// The kernel ignores the invalidation of an inode that it does not have yet. So it is repeated until the reply that brings the
    /// inode has been processed.
    async fn end_attributes(&self, mut attrs: Attributes) {
        let mut backoff = Backoff::new(RETRY, LOOK_MAX);
        let mut is_processed = false;
        while !attrs.is_empty() {
            let unknown = self.invalidate_attributes(attrs.iter().map(|(ino, _)| *ino).collect()).await;
            let unknown: HashSet<Ino> = unknown.into_iter().collect();
            attrs.retain(|(ino, _)| {
                unknown.contains(ino) && self.references.ids_of(*ino).contains(&NodeId(*ino))
            });
            if attrs.is_empty() || is_processed {
                return;
            }
            sleep(backoff.next_pause()).await;
            // A thread can sleep in the middle of a listing, so its wakeup alone proves too little.
            is_processed = attrs.iter().flat_map(|(_, wakeups)| wakeups).all(|wakeup| {
                Instant::now() >= end_of(wakeup.began) && self.lifetimes.wakeups.look(wakeup).is_some()
            });
        }
    }

    /// Ends the names in a directory. A late caller may have revived them after their leases ran out, while this process was
    /// stopped for example.
    pub(crate) async fn end_names_in(&self, dir: NodeId) {
        let names = {
            let (all, now) = (self.lifetimes.given(), Instant::now());
            let names = all.values().flat_map(|given| given.live_names(now));
            names.filter(|name| name.place.parent == dir).cloned().collect()
        };
        self.end_names(names).await;
    }

    /// Returns when no new call can follow these names.
    async fn end_names(&self, names: Names) {
        // A caller that is late holds up only its own names.
        let mut groups = BTreeMap::<Option<u32>, Names>::new();
        for name in names {
            let tid = Some(name.wakeup.tid);
            let is_late = groups.contains_key(&tid) || self.lifetimes.wakeups.look(&name.wakeup).is_none();
            groups.entry(tid.filter(|_| is_late)).or_default().push(name);
        }
        join_all(groups.into_values().map(|names| self.end_or_gate(names))).await;
    }

    async fn end_or_gate(&self, names: Names) {
        let dirs: HashSet<NodeId> = names.iter().map(|name| name.place.parent).collect();
        let Lifetimes { wakeups, lockers, expires_names, .. } = &self.lifetimes;
        let notify = expires_names.then_some(&self.notify);
        let expiry = |names| expire(names, Arc::clone(wakeups), Arc::clone(lockers), notify.cloned());
        let mut expired = Box::pin(expiry(names));
        // A kernel that cannot expire names would keep the gate closed for a whole lifetime. It gets one only for a late caller.
        let patience = if *expires_names { PATIENCE } else { LIFETIME + WAKE_MAX + PATIENCE };
        if timeout(patience, &mut expired).await.is_ok() {
            return;
        }
        let closed = self.lifetimes.gates.close(dirs.iter().copied().collect());
        if !self.lifetimes.record_gate() {
            return expired.await;
        }
        // Otherwise each further removal in a contended directory would close its gate again.
        let others = expiry(self.names_in_contended(&dirs));
        self.invalidate_attributes(dirs.iter().map(|dir| dir.0).collect()).await;
        tokio::spawn(async move {
            tokio::join!(expired, others);
            drop(closed);
        });
    }

    /// The names whose callers have woken, in those of the directories that are being changed.
    fn names_in_contended(&self, dirs: &HashSet<NodeId>) -> Names {
        let (leases, now) = (self.leases(), Instant::now());
        let is_contended = |dir: &&NodeId| leases.lifetime(dir.ino(), leases.stamp()).is_zero();
        let dirs: HashSet<&NodeId> = dirs.iter().filter(is_contended).collect();
        if dirs.is_empty() {
            return Names::new();
        }
        let all = self.lifetimes.given();
        let names = all.values().flat_map(|given| given.live_names(now));
        names
            .filter(|name| dirs.contains(&name.place.parent) && name.wakeup.woken().is_some())
            .cloned()
            .collect()
    }

    /// This mount has renamed an inode, and the kernel is about to move its dentry. If the inode's lease has not been held since
    /// `stamp`, an expiry that waits for the rename's lock would miss the new name.
    pub(crate) async fn end_moved_name(&self, id: NodeId, from: &Place, to: &Place, stamp: u64) {
        self.lifetimes.note_move(id, from, to);
        let is_covered = self.leases().is_current(id.ino(), stamp)
            && self.leases().holds(id.ino(), Lease::Name)
            && !self.lifetimes.gates.is_closed(from.parent);
        if !is_covered {
            self.end_names(self.lifetimes.names_at(id.ino(), to)).await;
        }
    }

    /// Returns those of the inodes that the kernel does not have.
    pub(crate) async fn invalidate_attributes(&self, inos: Vec<Ino>) -> Vec<Ino> {
        (self.notify)(inos.into_iter().map(Notice::Attributes).collect()).await
    }

    /// Invalidates an inode's primary node ID after a change through an alias, which the kernel treats as a different
    /// inode.
    pub(crate) async fn invalidate_primary(&self, ino: Ino) {
        self.invalidate_attributes(vec![ino]).await;
        self.drop_primary_pages(ino).await;
    }

    /// This mount has changed a name, possibly through aliases of its directory or of its inode.
    pub(crate) async fn invalidate_beside_alias(&self, place: &Place) {
        let named = self.references.at(place).filter(|id| !id.is_primary() || !place.parent.is_primary());
        let parent = Some(place.parent).filter(|parent| !parent.is_primary());
        if named.is_none() && parent.is_none() {
            return;
        }
        self.invalidate_attributes(named.into_iter().chain(parent).map(NodeId::ino).collect()).await;
        let twin = Place { parent: NodeId(place.parent.ino()), name: place.name.clone() };
        if let Some(id) = parent.and(self.references.at(&twin)) {
            self.end_names(self.lifetimes.names_at(id.ino(), &twin)).await;
        }
    }
}
