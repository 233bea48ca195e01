//! How long the kernel caches attributes and names.
//!
//! Both are cached for at most a second, and never beyond the lease. A name is cached under the lease of the inode that
//! it refers to, because every command that removes a name also changes that inode. Creating a file therefore
//! invalidates no name.
//!
//! | module | has |
//! |---|---|
//! | `wakeups` | when a lifetime has begun |
//! | `ending` | the invalidations before a lease is returned |
//! | `inherited` | the lifetimes that an earlier engine gave out |
//! | `lockers` | the slow requests behind which no expiry may queue |
//! | `gates` | what keeps callers from names that cannot be expired at once |

mod ending;
mod gates;
mod inherited;
mod lockers;
mod wakeups;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use namespace::{Attr, FileKind, Lease};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Op, Outcome, Threads, without_set_id};

use self::gates::Gates;
use self::inherited::Inherited;
use self::lockers::Lockers;
use self::wakeups::{Wakeup, Wakeups};
use crate::mount::SharedMount;
use crate::nodeid::NodeId;
use crate::open_files::{Caller, Expiry, Slot};
use crate::references::Place;

/// The longest lifetime.
pub(crate) const LIFETIME: Duration = Duration::from_secs(1);

/// A lifetime given within this time will still be valid when a listing has been processed.
const FRESH: Duration = Duration::from_millis(600);

/// The kernel starts a lifetime when the caller wakes up. A caller that the engine cannot observe gets lifetimes only for
/// attributes, whose invalidation it cannot undo. It is assumed to wake within this time of the reply.
const WAKE_MAX: Duration = Duration::from_millis(100);

/// How long a recall waits for an expiry before it closes a gate, and how long a caller waits at one before it is inspected.
const PATIENCE: Duration = Duration::from_millis(5);

/// How far the recorded expiry runs ahead, so that it need not be written for each reply.
const EXPIRY_STEP: Duration = Duration::from_millis(20);

/// After the names of an inode were recalled, they are not cached for this long. Each further recall would wait for them.
const RECALLED_PAUSE: Duration = Duration::from_secs(3);

/// Attributes that were read for the kernel.
#[derive(Clone, Copy)]
pub(crate) struct Shown {
    pub(crate) attr: Attr,
    /// Whether the attributes stay constant. Those of a file with buffered writes do not.
    pub(crate) is_stable: bool,
    /// The lease stamp from before they were read.
    pub(crate) stamp: u64,
    /// For how long `recent` has had them.
    pub(crate) age: Duration,
}

/// What the kernel may still be caching.
pub(crate) struct Lifetimes {
    given: Mutex<HashMap<Ino, Given>>,
    pub(crate) wakeups: Arc<Wakeups>,
    pub(crate) lockers: Arc<Lockers>,
    gates: Arc<Gates>,
    expires_names: bool,
    inherited: Inherited,
    /// The records of the threads that have lately got lifetimes, for the next engine.
    callers: Mutex<HashMap<u32, Slot>>,
    /// When everything that this engine gives out has expired, for the next engine. A mount of release 0.1 has no place for it.
    expiry: Option<Mutex<Expiry>>,
}

/// The replies that gave an inode's attributes and names a lifetime: the last one, and earlier ones whose callers may not have woken.
#[derive(Default)]
struct Given {
    attr: Vec<Arc<Wakeup>>,
    names: Vec<Arc<GivenName>>,
    /// When its names were last recalled.
    recalled: Option<Instant>,
}

/// The cache lifetime that one reply gave a name.
struct GivenName {
    place: Place,
    wakeup: Arc<Wakeup>,
    is_expired: AtomicBool,
}

fn end_of(given: Instant) -> Instant {
    given + LIFETIME + WAKE_MAX
}

impl GivenName {
    fn new(place: &Place, wakeup: Arc<Wakeup>) -> Arc<GivenName> {
        Arc::new(GivenName { place: place.clone(), wakeup, is_expired: AtomicBool::new(false) })
    }

    fn is_live(&self, now: Instant) -> bool {
        !self.is_expired.load(Ordering::Relaxed) && !self.wakeup.is_over(now)
    }
}

impl Given {
    fn live_names(&self, now: Instant) -> impl Iterator<Item = &Arc<GivenName>> {
        self.names.iter().filter(move |name| name.is_live(now))
    }
}

impl Lifetimes {
    /// `callers` are those that an earlier engine has recorded.
    pub(crate) fn new(
        expires_names: bool,
        is_resumed: bool,
        expiry: Option<Expiry>,
        callers: Vec<(Caller, Slot)>,
    ) -> Lifetimes {
        Lifetimes {
            given: Mutex::default(),
            wakeups: Arc::default(),
            lockers: Arc::default(),
            gates: Arc::default(),
            expires_names,
            inherited: Inherited::new(is_resumed, expiry.as_ref(), callers),
            callers: Mutex::default(),
            expiry: expiry.map(Mutex::new),
        }
    }

    /// Makes sure that the next engine waits for a lifetime that begins now. Returns whether it will.
    fn record_expiry(&self, now: Instant) -> bool {
        let Some(expiry) = &self.expiry else { return true };
        let mut expiry = expiry.lock();
        let is_gated = || self.gates.is_any_closed() || self.inherited.is_gated(now, &self.wakeups);
        end_of(now) <= expiry.at() || expiry.set(end_of(now) + EXPIRY_STEP, is_gated()).is_ok()
    }

    /// Makes sure that the next engine knows of a gate that was just closed. Returns whether it will.
    fn record_gate(&self) -> bool {
        self.expiry
            .as_ref()
            .is_none_or(|expiry| expiry.lock().set(end_of(Instant::now()) + EXPIRY_STEP, true).is_ok())
    }

    fn given(&self) -> MutexGuard<'_, HashMap<Ino, Given>> {
        self.given.lock()
    }

    fn names_at(&self, ino: Ino, place: &Place) -> Vec<Arc<GivenName>> {
        let (all, now) = (self.given(), Instant::now());
        let names = all.get(&ino).into_iter().flat_map(|given| given.live_names(now));
        names.filter(|name| name.place == *place).cloned().collect()
    }

    /// A dentry keeps its lifetime when the kernel moves it.
    pub(crate) fn note_move(&self, id: NodeId, from: &Place, to: &Place) {
        for moved in self.names_at(id.ino(), from) {
            let mut all = self.given();
            let names = &mut all.entry(id.ino()).or_default().names;
            names.retain(|name| name.place != *to || !Arc::ptr_eq(&name.wakeup, &moved.wakeup));
            names.push(GivenName::new(to, Arc::clone(&moved.wakeup)));
        }
    }

    pub(crate) fn note_recall(&self, ino: Ino) {
        self.given().entry(ino).or_default().recalled = Some(Instant::now());
    }

    /// Whether the kernel may be caching a name of the inode.
    pub(crate) fn has_names(&self, ino: Ino) -> bool {
        self.given().get(&ino).is_some_and(|given| given.live_names(Instant::now()).next().is_some())
    }

    /// Whether a name and its inode's attributes were given lifetimes that will last for a while yet.
    pub(crate) fn is_fresh(&self, ino: Ino, place: &Place, now: Instant) -> bool {
        let is_fresh = |wakeup: &Arc<Wakeup>| now < wakeup.began + FRESH;
        self.given().get(&ino).is_some_and(|given| {
            given.attr.iter().any(is_fresh)
                && given.live_names(now).any(|name| name.place == *place && is_fresh(&name.wakeup))
        })
    }

    /// Forgets what has expired. Call it about once a second.
    fn trim(&self) {
        self.wakeups.trim();
        let now = Instant::now();
        self.given().retain(|_, given| {
            given.attr.retain(|wakeup| !wakeup.is_over(now));
            given.names.retain(|name| name.is_live(now));
            given.recalled = given.recalled.filter(|at| now < *at + RECALLED_PAUSE);
            !given.attr.is_empty() || !given.names.is_empty() || given.recalled.is_some()
        });
    }
}

impl SharedMount {
    /// Lets the mount observe its callers, without which the kernel may cache no names. Its adapter must report each reply with
    /// [`vfs::Filesystem::replied`].
    #[must_use]
    pub fn with_threads(mut self, threads: Arc<dyn Threads>) -> SharedMount {
        self.lifetimes.wakeups = Arc::new(Wakeups::new(threads));
        self
    }

    /// Whether the kernel may cache names. If it cannot expire them, each removal on another mount waits until they have run out.
    pub(crate) fn caches_names(&self) -> bool {
        self.threads().is_some()
            && match self.leases().consistency() {
                Consistency::Cached => true,
                Consistency::Strict => self.lifetimes.expires_names,
                Consistency::CloseToOpen | Consistency::Uncached => false,
            }
    }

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
                return Ok(Shown { attr, is_stable: !ttl.is_zero(), stamp, age: Duration::ZERO });
            }
            is_repeat = true;
        }
    }

    /// The lifetime of attributes that are about to be sent to the kernel.
    pub(crate) fn attr_lifetime(&self, ctx: Ctx, id: NodeId, shown: &Shown) -> Duration {
        match self.leases().consistency() {
            _ if !id.is_primary() || !shown.is_stable => Duration::ZERO,
            // A write may clear the bits, and the kernel keeps the cached mode after a direct one (`fuse_write_update_attr`).
            _ if shown.attr.kind == FileKind::File && without_set_id(shown.attr.mode) != shown.attr.mode => {
                Duration::ZERO
            }
            _ if shown.attr.kind == FileKind::Directory && self.is_gated(id) => Duration::ZERO,
            Consistency::Uncached => Duration::ZERO,
            Consistency::CloseToOpen => LIFETIME.saturating_sub(shown.age),
            Consistency::Strict | Consistency::Cached => {
                let wakeup = self.wakeup_of(ctx);
                self.give(id.ino(), shown.stamp, |given, _| {
                    given.attr.retain(|earlier| !wakeup.outlasts(earlier));
                    given.attr.push(wakeup);
                })
            }
        }
    }

    /// The lifetime of a name that was looked up after `stamp`, and is about to be sent to the kernel.
    pub(crate) fn name_lifetime(&self, ctx: Ctx, id: NodeId, place: &Place, stamp: u64) -> Duration {
        let may_cache = self.caches_names()
            && id.is_primary()
            && place.parent.is_primary()
            && !self.is_name_contended(id.ino(), place, stamp);
        let Some(wakeup) = may_cache.then(|| self.wakeup_of(ctx)).filter(|wakeup| wakeup.is_observed) else {
            return Duration::ZERO;
        };
        self.give(id.ino(), stamp, |given, now| {
            given
                .names
                .retain(|name| name.is_live(now) && !(name.place == *place && wakeup.outlasts(&name.wakeup)));
            given.names.push(GivenName::new(place, wakeup));
            self.dentries.note(id, place);
        })
    }

    /// Whether a recall of the name is likely, and would be slow: callers keep the lock of a directory that several mounts change.
    /// This also covers a name that this mount has moved since `stamp`, whose dentry would get the lifetime at its new place.
    fn is_name_contended(&self, ino: Ino, place: &Place, stamp: u64) -> bool {
        self.leases().lifetime(place.parent.ino(), stamp).is_zero()
            || self.is_gated(place.parent)
            || self.lifetimes.given().get(&ino).is_some_and(|given| given.recalled.is_some())
    }

    fn give(&self, ino: Ino, stamp: u64, note: impl FnOnce(&mut Given, Instant)) -> Duration {
        // Lock before checking the lease, so that a lease return that begins afterward sees this lifetime.
        let mut given = self.lifetimes.given();
        let lifetime = self.leases().lifetime(ino, stamp).saturating_sub(WAKE_MAX).min(LIFETIME);
        let now = Instant::now();
        if lifetime.is_zero() || !self.lifetimes.record_expiry(now) {
            return Duration::ZERO;
        }
        note(given.entry(ino).or_default(), now);
        lifetime
    }
}
