//! Directory quotas. A write is accepted only if every quota above its file has room for it.
//!
//! Each inode carries a *label*: the nearest ancestor directory that has a quota. A *project* is such a
//! directory with its limit and usage, and projects can nest. The metadata counts committed data. This module
//! adds the buffered writes: each is charged to its file's label, and so to all enclosing projects.
//!
//! The cached usage may be too high, but never too low. So a write that fits the cached figures is safe to
//! accept. A write that does not fit makes `charge.rs` read the real figures. A commit that completes during
//! such a read may be missing from the answer although its charge is already released; the read is then
//! repeated, and finally the higher of the two values is used.
//!
//! Setting a quota on an existing tree starts a *count*, in which the service relabels the tree's inodes step
//! by step. During a count, cached labels cannot be trusted, so every write looks up its file's label. All
//! buffered writes are flushed before the count begins, and again before the mount trusts cached labels.

use std::collections::HashMap;
use std::time::Duration;

use namespace::{Answer, Command, Query, QuotaInfo, Reply};
use parking_lot::Mutex;
use tokio::sync::Notify;
use types::{Errno, Ino};

use crate::errno;
use crate::node::Node;
use crate::vfs::Vfs;
use crate::volume::Volume;

/// The label of a file that is under no directory quota.
const NONE: Ino = Ino(0);

/// How many directory entries one step of a count processes.
const STEPS: u32 = 1_000;

/// The pause before retrying a step of a count that failed, for example because the service is read-only.
const RETRY: Duration = Duration::from_millis(500);

/// How many times the quotas are read if concurrent commits keep changing the usage.
const LOOKS: u32 = 4;

/// The mount's view of its directory quotas.
pub(crate) struct Quotas {
    known: Mutex<Known>,
    /// One quota is set or removed at a time.
    change: tokio::sync::Mutex<()>,
    /// Signals that a count may need to be continued.
    to_count: Notify,
}

#[derive(Default)]
struct Known {
    projects: HashMap<Ino, Project>,
    /// The bytes reserved for buffered writes, by label.
    charged: HashMap<Ino, u64>,
    /// Counts changes of usage, to detect those that race with a read of the quotas.
    moves: u64,
    /// A count is relabeling inodes, so labels must be looked up instead of cached.
    counting: bool,
}

#[derive(Clone, Copy)]
struct Project {
    outer: Ino,
    limit: u64,
    used: u64,
    /// The bytes reserved under this project's label, and under the labels of nested projects.
    charged: u64,
}

impl Known {
    /// The project of a label and all enclosing projects. `None` if any of them is not cached.
    fn chain(&self, label: Ino) -> Option<Vec<Ino>> {
        let mut chain = Vec::new();
        let mut at = label;
        while at != NONE {
            let project = self.projects.get(&at)?;
            assert!(chain.len() <= self.projects.len(), "quotas lie in each other");
            chain.push(at);
            at = project.outer;
        }
        Some(chain)
    }

    /// Applies `change` to a label's project and all enclosing projects, if they are all cached.
    fn each(&mut self, label: Ino, mut change: impl FnMut(&mut Project)) {
        for at in self.chain(label).unwrap_or_default() {
            self.projects.get_mut(&at).into_iter().for_each(&mut change);
        }
    }

    fn has_room(&self, label: Ino, new: u64) -> bool {
        let chain = self.chain(label);
        chain.is_some_and(|chain| {
            chain.iter().all(|at| {
                let Project { limit, used, charged, .. } = self.projects[at];
                new == 0 || used.saturating_add(charged).saturating_add(new) <= limit
            })
        })
    }

    /// Recomputes each project's reserved bytes, after projects were added or changed.
    fn sum_up(&mut self) {
        self.projects.values_mut().for_each(|project| project.charged = 0);
        for (label, bytes) in self.charged.clone() {
            self.each(label, |project| project.charged += bytes);
        }
    }
}

impl Quotas {
    pub(crate) fn new() -> Quotas {
        // Until the volume's state has been read, a count may be in progress.
        let known = Known { counting: true, ..Known::default() };
        Quotas { known: Mutex::new(known), change: tokio::sync::Mutex::new(()), to_count: Notify::new() }
    }

    /// Charges `growth` bytes to a label, if its quotas certainly have room for the `new` bytes among them
    /// that the file does not have yet.
    pub(crate) fn charge(&self, label: Ino, growth: u64, new: u64) -> bool {
        if label == NONE {
            return true;
        }
        let mut known = self.known.lock();
        let fits = known.has_room(label, new);
        if fits {
            *known.charged.entry(label).or_default() += growth;
            known.each(label, |project| project.charged += growth);
        }
        fits
    }

    /// Releases bytes that were charged to a label.
    pub(crate) fn release(&self, label: Ino, growth: u64) {
        if label == NONE || growth == 0 {
            return;
        }
        let mut known = self.known.lock();
        let charged = known.charged.get_mut(&label).expect("what is given back was charged");
        *charged = charged.checked_sub(growth).expect("more of a quota was given back than charged");
        if *charged == 0 {
            known.charged.remove(&label);
        }
        known.each(label, |project| project.charged = project.charged.saturating_sub(growth));
    }

    /// Moves a charge to another label, because the file was relabeled.
    pub(crate) fn recharge(&self, from: Ino, to: Ino, growth: u64) {
        self.release(from, growth);
        if to != NONE && growth > 0 {
            let mut known = self.known.lock();
            *known.charged.entry(to).or_default() += growth;
            known.each(to, |project| project.charged += growth);
        }
    }

    /// Whether a count may be relabeling inodes at the moment.
    pub(crate) fn is_counting(&self) -> bool {
        self.known.lock().counting
    }

    /// Updates the cached usage after a file with this label has changed its allocation from `before` to
    /// `after` bytes.
    pub(crate) fn moved(&self, label: Ino, before: u64, after: u64) {
        if label == NONE {
            return;
        }
        let mut known = self.known.lock();
        known.moves += 1;
        known.each(label, |project| project.used = (project.used + after).saturating_sub(before));
    }

    /// Whether a write of `new` bytes would fit, as far as is known.
    pub(crate) fn has_room(&self, label: Ino, new: u64) -> bool {
        label == NONE || self.known.lock().has_room(label, new)
    }

    /// The bytes that are reserved for buffered writes under this directory's quota.
    pub(crate) fn charged(&self, dir: Ino) -> u64 {
        self.known.lock().projects.get(&dir).map_or(0, |project| project.charged)
    }

    /// Reads the quotas above an inode, innermost first, and caches them.
    pub(crate) async fn refresh(&self, volume: &Volume, ino: Ino) -> Result<Vec<QuotaInfo>, Errno> {
        let mut looks = 0;
        loop {
            let moves = self.known.lock().moves;
            let quotas = match volume.ask(Query::QuotasOf { volume: volume.id(), ino }).await? {
                Answer::Quotas(quotas) => quotas,
                other => return Err(errno::of_wrong_answer(&other)),
            };
            looks += 1;
            if self.known.lock().moves == moves || looks == LOOKS {
                self.learn(&quotas, moves);
                return Ok(quotas);
            }
        }
    }

    fn learn(&self, quotas: &[QuotaInfo], moves: u64) {
        let mut known = self.known.lock();
        let current = known.moves == moves;
        for quota in quotas {
            let before = known.projects.get(&quota.dir);
            // A commit that completed during the query has released its charge, but may be missing from the
            // answer.
            let used = match before {
                Some(before) if !current => before.used.max(quota.used_bytes),
                _ => quota.used_bytes,
            };
            let project = Project { outer: quota.outer, limit: quota.limit_bytes, used, charged: 0 };
            known.projects.insert(quota.dir, project);
        }
        known.sum_up();
    }

    /// Records that a count has started or ended, and drops the cached projects.
    fn set_counting(&self, counting: bool) {
        let mut known = self.known.lock();
        known.counting = counting;
        known.projects.clear();
    }
}

impl Vfs {
    /// The label that writes to a node are charged to.
    pub(crate) async fn label_of(&self, node: &Node) -> Result<Ino, Errno> {
        if self.quotas.is_counting() {
            let query = Query::GetAttr { volume: self.volume.id(), ino: node.ino };
            return match self.volume.ask(query).await? {
                Answer::Attr(attr) => Ok(attr.project),
                other => Err(errno::of_wrong_answer(&other)),
            };
        }
        Ok(self.known_attr(node).await?.project)
    }

    /// Sets the limits of a directory, or of the volume if `dir` is the root. `None` leaves a limit
    /// unchanged, and `u64::MAX` means unlimited.
    ///
    /// Durable on return. For a new quota, the directory's existing contents must be counted. This call
    /// counts as much as one command can, and [`Vfs::run_counting`] does the rest; until then the limits
    /// apply to the part already counted. Fails with `EBUSY` while another quota is being counted, `ENOTDIR`
    /// if `dir` is not a directory, and `ESTALE` if it is deleted.
    pub async fn set_quota(&self, dir: Ino, bytes: Option<u64>, inodes: Option<u64>) -> Result<(), Errno> {
        self.change_quota(Command::SetQuota { dir, bytes, inodes }).await
    }

    /// Removes a directory's quota, or the volume's limits. Fails with `ENODATA` if there are none, and with
    /// `EBUSY` as [`Vfs::set_quota`] does.
    pub async fn remove_quota(&self, dir: Ino) -> Result<(), Errno> {
        self.change_quota(Command::RemoveQuota { dir }).await
    }

    /// Runs a command that sets or removes any kind of quota, as [`Vfs::set_quota`] describes. The first quota of a user or
    /// group is `EOPNOTSUPP` during an upgrade from release 0.1.
    #[border::boxed]
    pub async fn change_quota(&self, command: Command) -> Result<(), Errno> {
        self.volume.check_not_broken()?;
        if let Command::OwnerQuota(_, limits) = &command {
            self.admit_owner_quota(limits.is_none()).await?;
        }
        let _one = self.quotas.change.lock().await;
        // From here on each write looks up its label. Earlier writes are flushed, so that the count includes
        // them.
        self.quotas.set_counting(true);
        let flushed = self.flush_everything().await;
        let reply = match flushed {
            Ok(()) => self.volume.call(command).await,
            Err(failed) => Err(failed.errno),
        };
        self.volume.allowances.expire();
        let is_counting = self.is_counting().await;
        if is_counting == Ok(false) {
            self.counted();
        }
        self.volume.work.notify_one();
        self.quotas.to_count.notify_one();
        match reply? {
            Reply::Left(_) => is_counting.map(drop),
            other => Err(errno::of_wrong_reply(&other)),
        }
    }

    async fn is_counting(&self) -> Result<bool, Errno> {
        Ok(self.space.refresh(&self.volume).await?.is_counting())
    }

    /// Joins a count that another mount has begun, because that mount may have failed.
    pub(crate) fn help_counting(&self) {
        if self.space.last_known().is_some_and(|volume| volume.is_counting()) {
            self.quotas.to_count.notify_one();
        }
    }

    /// Ends a count. Labels are stable again, and cached attributes are dropped because their labels may be
    /// old.
    fn counted(&self) {
        self.table.forget_attrs();
        self.volume.allowances.expire();
        self.quotas.set_counting(false);
    }

    /// Runs quota counts in the background, including a count that was interrupted by a restart. Dropping the
    /// future is safe, because the metadata records the progress.
    #[border::boxed]
    pub async fn run_counting(&self) {
        loop {
            let next = self.quotas.to_count.notified();
            if self.count_to_the_end().await.is_err() {
                if self.volume.check_not_broken().is_err() {
                    return;
                }
                self.volume.clock.sleep(RETRY).await;
                continue;
            }
            next.await;
        }
    }

    pub(crate) async fn count_to_the_end(&self) -> Result<(), Errno> {
        while self.is_counting().await? {
            self.volume.call(Command::CountQuota { steps: STEPS }).await?;
        }
        // The allowances were computed from incomplete counts.
        self.volume.allowances.expire();
        let _one = self.quotas.change.lock().await;
        if self.quotas.is_counting() && !self.is_counting().await? {
            // Flush the writes that were charged to old labels, so that the usage of the new labels is
            // complete before it is trusted.
            self.flush_everything().await.map_err(|failed| failed.errno)?;
            self.counted();
        }
        Ok(())
    }
}
