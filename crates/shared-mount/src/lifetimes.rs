//! How long the kernel caches attributes and names, and their invalidation when a lease is returned.
//!
//! Both live for at most a second, and never beyond the lease. A name is cached under the lease of the inode that it refers to,
//! because every command that removes a name also changes that inode. Creating a file therefore invalidates no name.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use namespace::{Attr, FileKind, Lease, WHOLE_VOLUME};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Notice, Op, Outcome, without_set_id};

use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::Expiry;
use crate::references::Place;

/// The longest lifetime.
const LIFETIME: Duration = Duration::from_secs(1);

/// The kernel starts a lifetime when the caller wakes up, which is assumed to be within this time of the reply. A later caller
/// can revive a removed name; `stale_paths` keeps changes from following it.
const WAKE_MAX: Duration = Duration::from_millis(100);

/// How far the recorded expiry runs ahead, so that it need not be written for each reply.
const EXPIRY_STEP: Duration = Duration::from_millis(20);

/// The pause before an inode that the kernel has not entered yet is invalidated again.
const RETRY: Duration = Duration::from_millis(1);

/// After the names of an inode were recalled, they are not cached for this long. Each further recall would wait for them.
const RECALLED_PAUSE: Duration = Duration::from_secs(3);

/// Attributes that were read for the kernel.
#[derive(Clone, Copy)]
pub(crate) struct Shown {
    pub(crate) attr: Attr,
    /// They do not change by themselves, as those of a file with buffered writes do.
    pub(crate) is_stable: bool,
    /// The lease stamp from before they were read.
    pub(crate) stamp: u64,
}

/// What the kernel may still be caching.
pub(crate) struct Lifetimes {
    given: Mutex<HashMap<Ino, Given>>,
    expires_names: bool,
    /// After a failover: when everything that the previous engine gave out has expired.
    inherited_until: Option<Instant>,
    /// When this engine began.
    began: Instant,
    /// When everything that this engine gives out has expired, for the next engine. A mount of release 0.1 has no place for it.
    expiry: Option<Mutex<Expiry>>,
}

/// When an inode's attributes and names were last given a lifetime.
#[derive(Default)]
struct Given {
    attr: Option<Instant>,
    names: Vec<(Place, Instant)>,
    /// When its names were last recalled.
    recalled: Option<Instant>,
}

fn end_of(given: Instant) -> Instant {
    given + LIFETIME + WAKE_MAX
}

impl Lifetimes {
    pub(crate) fn new(expires_names: bool, is_resumed: bool, expiry: Option<Expiry>) -> Lifetimes {
        let latest = end_of(Instant::now());
        Lifetimes {
            given: Mutex::default(),
            expires_names,
            inherited_until: is_resumed.then(|| expiry.as_ref().map_or(latest, Expiry::at).min(latest)),
            began: Instant::now(),
            expiry: expiry.map(Mutex::new),
        }
    }

    /// Makes sure that the next engine waits for a lifetime that begins now. Returns whether it will.
    fn record_expiry(&self, now: Instant) -> bool {
        let Some(expiry) = &self.expiry else { return true };
        let mut expiry = expiry.lock().unwrap_or_else(PoisonError::into_inner);
        end_of(now) <= expiry.at() || expiry.set(end_of(now) + EXPIRY_STEP).is_ok()
    }

    fn given(&self) -> MutexGuard<'_, HashMap<Ino, Given>> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A dentry keeps its lifetime when the kernel moves it.
    pub(crate) fn note_move(&self, id: NodeId, to: &Place) {
        if let Some(given) = self.given().get_mut(&id.ino())
            && let Some(last) = given.names.iter().map(|(_, at)| *at).max()
        {
            given.names.retain(|(place, _)| place != to);
            given.names.push((to.clone(), last));
        }
    }

    pub(crate) fn note_recall(&self, ino: Ino) {
        self.given().entry(ino).or_default().recalled = Some(Instant::now());
    }

    /// Whether the kernel may be caching a name of the inode.
    pub(crate) fn has_names(&self, ino: Ino) -> bool {
        let now = Instant::now();
        self.given().get(&ino).is_some_and(|given| given.names.iter().any(|(_, at)| now < end_of(*at)))
    }

    /// Forgets what has expired. Call it about once a second.
    pub(crate) fn trim(&self) {
        let now = Instant::now();
        self.given().retain(|_, given| {
            given.attr = given.attr.filter(|at| now < end_of(*at));
            given.names.retain(|(_, at)| now < end_of(*at));
            given.recalled = given.recalled.filter(|at| now < *at + RECALLED_PAUSE);
            given.attr.is_some() || !given.names.is_empty() || given.recalled.is_some()
        });
    }

    /// Whether the names that an earlier engine gave out may still be alive. Those of the mode `close-to-open` have no recorded expiry.
    pub(crate) fn may_have_inherited_names(&self) -> bool {
        self.inherited_until.is_some() && self.began.elapsed() < 2 * LIFETIME
    }

    /// Waits until the kernel caches nothing that an earlier engine gave it.
    pub(crate) async fn outlast_inherited(&self) {
        if let Some(until) = self.inherited_until {
            sleep_until(until).await;
        }
    }
}

impl SharedMount {
    /// Runs a lookup or a getattr. If the lease came only with the answer, it is run once more, so that the kernel may cache it.
    pub(crate) async fn shown(&self, ctx: Ctx, op: impl Fn() -> Op) -> Result<Shown, Errno> {
        let (leases, mut is_repeat) = (self.leases(), false);
        loop {
            let stamp = leases.stamp();
            let (attr, ttl) = match self.run(op(), ctx).await? {
                Outcome::Entry { attr, ttl, .. } => (attr, ttl.attr),
                Outcome::Attr { attr, ttl } => (attr, ttl),
                _ => return Err(Errno::ENOENT),
            };
            if is_repeat || leases.is_current(attr.ino, stamp) || !leases.holds(attr.ino, Lease::Read) {
                return Ok(Shown { attr, is_stable: !ttl.is_zero(), stamp });
            }
            is_repeat = true;
        }
    }

    /// The lifetime of attributes that are about to be sent to the kernel.
    pub(crate) fn attr_lifetime(&self, id: NodeId, shown: &Shown) -> Duration {
        match self.leases().consistency() {
            _ if !id.is_primary() || !shown.is_stable => Duration::ZERO,
            // A write may clear the bits, and the kernel keeps the cached mode after a direct one (`fuse_write_update_attr`).
            _ if shown.attr.kind == FileKind::File && without_set_id(shown.attr.mode) != shown.attr.mode => {
                Duration::ZERO
            }
            Consistency::Uncached => Duration::ZERO,
            Consistency::CloseToOpen => LIFETIME,
            Consistency::Strict | Consistency::Cached => {
                self.give(id.ino(), shown.stamp, |given, now| given.attr = Some(now))
            }
        }
    }

    /// The lifetime of a name that was looked up after `stamp`, and is about to be sent to the kernel.
    pub(crate) fn name_lifetime(
        &self,
        ctx: Ctx,
        id: NodeId,
        kind: FileKind,
        place: &Place,
        stamp: u64,
    ) -> Duration {
        let lifetime = match self.leases().consistency() {
            Consistency::Strict | Consistency::Uncached => return Duration::ZERO,
            _ if !id.is_primary() || !place.parent.is_primary() => Duration::ZERO,
            _ if !self.retries.allows_lifetime(ctx.pid) => Duration::ZERO,
            // No request shows that a path led through a symbolic link, so an open could not check it.
            Consistency::CloseToOpen if kind == FileKind::Symlink => Duration::ZERO,
            Consistency::CloseToOpen => LIFETIME,
            Consistency::Cached if self.is_name_contended(id.ino(), place) => Duration::ZERO,
            Consistency::Cached => self.give(id.ino(), stamp, |given, now| {
                given.names.retain(|(other, at)| other != place && now < end_of(*at));
                given.names.push((place.clone(), now));
            }),
        };
        self.dentries.note(id, place.clone(), stamp, !lifetime.is_zero());
        lifetime
    }

    /// Whether a recall of the name is likely, and would be slow: callers keep the lock of a directory that several mounts change.
    fn is_name_contended(&self, ino: Ino, place: &Place) -> bool {
        let leases = self.leases();
        leases.lifetime(place.parent.ino(), leases.stamp()).is_zero()
            || self.lifetimes.given().get(&ino).is_some_and(|given| given.recalled.is_some())
    }

    fn give(&self, ino: Ino, stamp: u64, note: impl FnOnce(&mut Given, Instant)) -> Duration {
        // Locked before the lease is checked: a return that begins afterwards finds the note.
        let mut given = self.lifetimes.given();
        let lifetime = self.leases().lifetime(ino, stamp).saturating_sub(WAKE_MAX).min(LIFETIME);
        let now = Instant::now();
        if lifetime.is_zero() || !self.lifetimes.record_expiry(now) {
            return Duration::ZERO;
        }
        note(given.entry(ino).or_default(), now);
        lifetime
    }

    /// Ends the lifetimes that the lowered leases no longer allow. Their return must have begun.
    pub(crate) async fn end_lifetimes(&self, lowered: &[(Ino, Lease)]) {
        let (mut attrs, mut names, now) = (Vec::new(), Vec::new(), Instant::now());
        {
            let all = self.lifetimes.given();
            for (key, keeps) in lowered.iter().filter(|(_, keeps)| *keeps < Lease::Read) {
                let covered: Vec<_> = if *key == WHOLE_VOLUME {
                    all.iter().collect()
                } else {
                    all.get_key_value(key).into_iter().collect()
                };
                for (ino, given) in covered {
                    attrs.extend(given.attr.filter(|at| now < end_of(*at)).map(|at| (*ino, at)));
                    names.extend(
                        given
                            .names
                            .iter()
                            .filter(|(_, at)| *keeps == Lease::None && now < end_of(*at))
                            .cloned(),
                    );
                }
            }
        }
        tokio::join!(self.end_attributes(attrs), self.end_names(names));
        let mut all = self.lifetimes.given();
        for (ino, keeps) in lowered.iter().filter(|(_, keeps)| *keeps < Lease::Read) {
            if let Some(given) = all.get_mut(ino) {
                given.attr = None;
                given.names.retain(|_| *keeps == Lease::Name);
            }
        }
    }

    async fn end_attributes(&self, attrs: Vec<(Ino, Instant)>) {
        let Some(last) = attrs.iter().map(|(_, at)| *at).max() else { return };
        let mut inos: Vec<Ino> = attrs.into_iter().map(|(ino, _)| ino).collect();
        let invalidate = async {
            loop {
                inos = self.invalidate_attributes(inos).await;
                // The reply that gives the kernel such an inode is still on its way.
                inos.retain(|ino| self.references.ids_of(*ino).contains(&NodeId(*ino)));
                if inos.is_empty() {
                    return;
                }
                sleep(RETRY).await;
            }
        };
        let _ = timeout_at(end_of(last), invalidate).await;
    }

    /// An expiry waits for the directory's lock. A local caller may hold that while it waits for the very mount that waits for
    /// this, so the wait ends with the name's lifetime at the latest.
    async fn end_names(&self, names: Vec<(Place, Instant)>) {
        let Some(last) = names.iter().map(|(_, at)| *at).max() else { return };
        if !self.lifetimes.expires_names {
            return sleep_until(end_of(last)).await;
        }
        sleep_until(last + WAKE_MAX).await;
        let notices = names.into_iter().map(|(place, _)| Notice::Name(place.parent.0, place.name));
        let _ = timeout_at(end_of(last), (self.notify)(notices.collect())).await;
    }

    /// Returns those of the inodes that the kernel does not have.
    pub(crate) async fn invalidate_attributes(&self, inos: Vec<Ino>) -> Vec<Ino> {
        (self.notify)(inos.into_iter().map(Notice::Attributes).collect()).await
    }

    /// This mount has changed an inode through an alias, which the kernel takes for another inode.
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
        let given = parent.and(self.references.at(&twin)).and_then(|id| {
            self.lifetimes.given().get(&id.ino())?.names.iter().find(|(place, _)| *place == twin).cloned()
        });
        self.end_names(given.into_iter().collect()).await;
    }
}
