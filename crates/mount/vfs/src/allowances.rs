//! The bytes that a mount may still accept for each user and group.
//!
//! An allowance is what an owner's quota had left when its account was last read. Each buffered byte uses up
//! the allowance, even if it only overwrites existing data, so the mount need not track how much its commits
//! really add. When an allowance runs out, the account is read again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clock::Clock;
use namespace::{Answer, Attr, Headroom, Owner};
use parking_lot::{Mutex, MutexGuard};
use types::{Accounting, Errno};

use crate::errno;
use crate::shared::credit_for;
use crate::volume::Volume;

/// Above this many owners, the owners without buffered writes are dropped from memory.
const OWNERS_MAX: usize = 16_384;

/// The owners that a file's writes are charged to; `None` on a volume without user and group quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Owners(Option<[Owner; 2]>);

impl Owners {
    pub(crate) fn all(&self) -> &[Owner] {
        self.0.as_slice().as_flattened()
    }
}

/// The allowances of all users and groups that have written through this mount.
pub(crate) struct Allowances {
    /// Set unless the volume is known to have no user or group quota. It changes only while `state` is locked.
    apply: AtomicBool,
    state: Mutex<State>,
    clock: Arc<dyn Clock>,
}

#[derive(Default)]
struct State {
    owners: HashMap<Owner, Allowance>,
    /// Incremented whenever the allowances expire. The answer to a query from an earlier epoch is stale.
    epoch: u64,
}

#[derive(Default)]
struct Allowance {
    /// All bytes that were ever charged.
    charged: u64,
    /// The charged bytes that have since been committed or discarded.
    released: u64,
    /// The account's headroom, with the value that `released` had before it was read.
    known: Option<(Headroom, u64)>,
}

impl Allowances {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Allowances {
        Allowances { apply: AtomicBool::new(true), state: Mutex::default(), clock }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether the volume may have user or group quotas.
    pub(crate) fn apply(&self) -> bool {
        self.apply.load(Ordering::Relaxed)
    }

    pub(crate) fn owners_of(&self, attr: &Attr) -> Owners {
        Owners(self.apply().then(|| Owner::both(attr.uid, attr.gid)))
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.state().epoch
    }

    /// Records whether the volume has user or group quotas. `epoch` is the value from before `accounting` was
    /// read; a stale answer cannot turn the checks off.
    pub(crate) fn follow(&self, accounting: Accounting, epoch: u64) {
        let state = self.state();
        if accounting.has_quotas() || state.epoch == epoch {
            self.apply.store(accounting.has_quotas(), Ordering::Relaxed);
        }
    }

    /// Ends all allowances, so that the next writes read their accounts.
    pub(crate) fn expire(&self) {
        let mut state = self.state();
        state.epoch += 1;
        state.owners.retain(|_, allowance| {
            allowance.known = None;
            allowance.charged > allowance.released
        });
    }

    /// Bounds the memory. Call it about once a second.
    pub(crate) fn trim(&self) {
        if self.state().owners.len() > OWNERS_MAX {
            self.expire();
        }
    }

    /// Whether each of these owners is known to have room for `new` more bytes.
    pub(crate) fn has_room(&self, owners: &[Owner], new: u64) -> bool {
        self.fits(&self.state(), owners, new)
    }

    fn fits(&self, state: &State, owners: &[Owner], new: u64) -> bool {
        let now = self.clock.now();
        let left = |allowance: &Allowance| {
            let (headroom, released) = allowance.known?;
            Some(headroom.at(now).saturating_sub(allowance.charged - released))
        };
        !self.apply() || owners.iter().all(|owner| new <= state.owners.get(owner).and_then(left).unwrap_or(0))
    }

    /// Charges `growth` bytes to each owner, if all have room for the `new` bytes among them and
    /// `charge_rest` succeeds too.
    pub(crate) fn charge(
        &self,
        owners: &[Owner],
        growth: u64,
        new: u64,
        charge_rest: impl FnOnce() -> bool,
    ) -> bool {
        if owners.is_empty() {
            return charge_rest();
        }
        let mut state = self.state();
        let fits = self.fits(&state, owners, new) && charge_rest();
        if fits {
            owners.iter().for_each(|owner| state.owners.entry(*owner).or_default().charged += growth);
        }
        fits
    }

    /// Notes that charged bytes are committed or dropped.
    pub(crate) fn release(&self, owners: &[Owner], growth: u64) {
        for owner in owners {
            self.state().owners.entry(*owner).and_modify(|allowance| allowance.released += growth);
        }
    }

    /// Moves a charge to other owners, whether or not they have room.
    pub(crate) fn recharge(&self, from: Owners, to: Owners, growth: u64) {
        self.charge(to.all(), growth, 0, || true);
        self.release(from.all(), growth);
    }
}

impl Volume {
    /// Reads the accounts of these owners to renew their allowances. A shared mount takes only a part of what
    /// each owner has left.
    pub(crate) async fn renew_allowances(&self, owners: &[Owner]) -> Result<(), Errno> {
        if owners.is_empty() || !self.allowances.apply() {
            return Ok(());
        }
        // Taken before the query, whose answer then includes every commit that has released a charge.
        let (epoch, released): (u64, Vec<u64>) = {
            let state = self.allowances.state();
            let released = |owner| state.owners.get(owner).map_or(0, |allowance| allowance.released);
            (state.epoch, owners.iter().map(released).collect())
        };
        let accounts = match self.ask(namespace::rows_of_accounts(self.id(), owners)).await? {
            Answer::Rows(rows) => namespace::accounts(&rows).map_err(|error| {
                tracing::error!(%error, "cannot decode the quota of a user or group");
                Errno::EIO
            })?,
            other => return Err(errno::of_wrong_answer(&other)),
        };
        let mut state = self.allowances.state();
        if state.epoch != epoch {
            return Ok(());
        }
        for (owner, released) in owners.iter().zip(released) {
            let account =
                accounts.iter().find(|(of, _)| of == owner).map(|(_, account)| *account).unwrap_or_default();
            let mut headroom = account.headroom(&account.bytes, self.now());
            if self.session.leases().is_some() {
                (headroom.before, headroom.after) = (credit_for(headroom.before), credit_for(headroom.after));
            }
            let known = &mut state.owners.entry(*owner).or_default().known;
            // A renewal that started later may have finished first; keep its result.
            if known.is_none_or(|(_, other)| other <= released) {
                *known = Some((headroom, released));
            }
        }
        Ok(())
    }
}
