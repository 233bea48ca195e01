//! Commands that a shared mount sends outside its journal.
//!
//! The cached rows of such a command's inodes are not used while it runs, and are dropped. Those of its directories are only
//! set aside. If nothing else has touched a directory by the time of the reply, its lease has lasted, and the command is its only
//! change. The mount then applies that change to the rows, so a series of new files costs one commit each and no query.

use std::sync::atomic::Ordering;

use namespace::{Command, Intent, Reply, Targets};
use tokio::sync::MutexGuard;
use types::{Errno, Ino};

use super::beside::InFlightRead;
use super::cache::Group;
use super::shared::Shared;
use super::view::View;
use super::{State, WriteBackClient};
use crate::SessionError;

/// Counts a command in [`Shared::unlinking`], until it is dropped.
struct Unlinking<'a>(&'a Shared);

impl Drop for Unlinking<'_> {
    fn drop(&mut self) {
        self.0.unlinking.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The rows of a directory from before a command.
struct SetAside {
    dir: Ino,
    rows: Group,
    /// Is overtaken by the return of the lease, and by any other command that changes the directory.
    watch: InFlightRead,
}

impl WriteBackClient {
    /// Logs the write of the request `unique` outside the journal, whose commands it does not depend on. The caller keeps the file's
    /// write lease until this returns. `allocated` is what the file takes so far.
    ///
    /// # Errors
    /// If the session is over, or the service is read-only.
    pub async fn log_write(
        &self,
        unique: u64,
        intent: Intent,
        allocated: u64,
    ) -> Result<Reply, SessionError> {
        let Some(shared) = &self.shared else { return Ok(Reply::Failed(Errno::EINVAL)) };
        self.check()?;
        let reply = shared.session.call_for(unique, Command::Intent(intent)).await?;
        if let Reply::Written { attr, .. } = &reply
            && attr.allocated != allocated
        {
            self.lock().await.cache.invalidate(attr.ino, self.queue.acked());
        }
        Ok(reply)
    }

    /// Sends a command outside the journal, once all journaled commands are durable. The service recalls
    /// other mounts' leases on the command's inodes.
    pub(super) async fn call_directly(
        &self,
        shared: &Shared,
        mut state: MutexGuard<'_, State>,
        unique: u64,
        command: Command,
    ) -> Result<Reply, SessionError> {
        let Targets { changed, names, .. } = command.targets();
        let mut inos = if let Command::UnpinAll { inos } = &command { inos.clone() } else { changed };
        inos.dedup();
        let dirs: Vec<Ino> = names.iter().map(|name| name.parent).collect();
        let _unlinking = names.iter().any(|name| name.is_unlinked).then(|| {
            shared.unlinking.fetch_add(1, Ordering::Relaxed);
            Unlinking(shared)
        });
        let (acked, stamp, mut aside) = (self.queue.acked(), shared.leases.stamp(), Vec::new());
        for &ino in &inos {
            let is_cached = dirs.contains(&ino) && shared.leases.may_cache(ino);
            let rows = if is_cached { state.cache.take(ino, acked) } else { None };
            state.cache.invalidate(ino, acked);
            if let Some(rows) = rows
                && let Ok(watch) = state.cache.readings.begin(vec![ino], &[])
            {
                aside.push(SetAside { dir: ino, rows, watch });
            }
        }
        let mut changing = shared.leases.begin_change(&inos, dirs);
        let last = self.queue.last_change();
        drop(state);
        self.queue.wait(last).await?;
        let followed = (!aside.is_empty()).then(|| command.clone());
        let reply = shared.session.call_for(unique, command).await?;
        let unlinked = reply.unlinked();
        if followed.is_none() && unlinked.is_empty() {
            return Ok(reply);
        }
        let mut state = self.lock().await;
        // The time of the command is taken from the reply, in which a stalled file has that of its last write. No lease is
        // granted on such a file.
        let has_time = match (&followed, &reply) {
            (Some(Command::Link { .. }), Reply::Attr(attr))
            | (_, Reply::Removed(attr) | Reply::Renamed { moved: attr, .. }) => {
                shared.leases.is_current(attr.ino, stamp)
            }
            _ => true,
        };
        if let Some(command) = followed.filter(|_| has_time) {
            for SetAside { dir, rows, watch } in aside {
                if !watch.is_overtaken() && self.follow_command(&mut state, (dir, rows), &command, &reply) {
                    changing.note_followed(dir);
                }
            }
        }
        unlinked.into_iter().for_each(|ino| state.cache.invalidate(ino, self.queue.acked()));
        state.cache.evict(self.queue.acked());
        Ok(reply)
    }

    /// Caches the rows of a directory again, with the changes of a command. Returns whether that was possible.
    fn follow_command(
        &self,
        state: &mut State,
        (dir, rows): (Ino, Group),
        command: &Command,
        reply: &Reply,
    ) -> bool {
        let (volume, acked) = (self.info().volume, self.queue.acked());
        if !state.cache.put_back(dir, rows) {
            return false;
        }
        let view = View::new(&state.cache, volume, acked);
        let Some(batch) = namespace::follow_directory(&view, volume, dir, command, reply) else {
            state.cache.invalidate(dir, acked);
            return false;
        };
        state.cache.change(acked, batch);
        true
    }
}
