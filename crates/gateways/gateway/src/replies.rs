//! At-most-once changes of names across a restart.
//!
//! The metadata service stores the reply to each command in the command's slot, together with the request's key. A gateway leaves
//! the slots of its latest requests unused, and its successor reads them.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use namespace::Reply;
use parking_lot::Mutex;
use tokio::time::Instant;
use types::Errno;
use vfs::{Ctx, Op, Outcome, Vfs};

use crate::caller::Caller;
use crate::volume::Volume;

/// How many of a session's 256 slots keep a reply.
const KEPT_MAX: usize = 128;

/// How long the predecessor's replies count. Linux resends a request within three minutes.
const INHERITED_FOR: Duration = Duration::from_secs(300);

pub(crate) struct Replies {
    inherited: HashMap<u64, Reply>,
    since: Instant,
    /// The keys whose slots are kept, oldest first; `None` once the session is being closed.
    kept: Mutex<Option<VecDeque<u64>>>,
}

impl Replies {
    pub(crate) fn new(inherited: HashMap<u64, Reply>) -> Replies {
        Replies { inherited, since: Instant::now(), kept: Mutex::new(Some(VecDeque::new())) }
    }

    /// The reply to the caller's request, if the previous process has run it successfully.
    pub(crate) fn of_predecessor(&self, who: &Caller) -> Option<&Reply> {
        self.inherited.get(&who.request).filter(|_| self.since.elapsed() < INHERITED_FOR)
    }

    fn keep(&self, key: u64, vfs: &Vfs) {
        let released = self.kept.lock().as_mut().map_or(Some(key), |kept| {
            kept.push_back(key);
            if kept.len() > KEPT_MAX { kept.pop_front() } else { None }
        });
        released.into_iter().for_each(|key| vfs.answered(key));
    }

    /// Frees all slots, for which closing the session waits.
    pub(crate) fn release_all(&self, vfs: &Vfs) {
        self.kept.lock().take().into_iter().flatten().for_each(|key| vfs.answered(key));
    }
}

impl Volume {
    /// Runs an operation on names whose permissions were checked, and makes it durable.
    pub(crate) async fn change_names(&self, who: &Caller, op: Op) -> Result<Outcome, Errno> {
        self.pay_for_metadata().await;
        let (volume, ctx) = (self.clone(), Ctx { unique: who.request, ..who.ctx() });
        let changed = self.finish(move |mount| async move {
            let outcome = mount.serve_direct(op, ctx).await;
            if ctx.unique != 0 {
                volume.0.replies.keep(ctx.unique, mount.vfs());
            }
            outcome
        });
        let outcome = changed.await?;
        // With a key it has bypassed the journal, and must not be reported as failed any more.
        if ctx.unique == 0 {
            self.make_durable().await?;
        }
        Ok(outcome)
    }
}
