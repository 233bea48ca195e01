//! Persists what the next leader must know about a session's leases: the strongest lease it may hold and, from feature
//! level 2 on, which inodes they may cover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use leases::{ScopeChange, Table};
use meta_client::CallError;
use namespace::{Command, Envelope, Lease, LeaseScope, Reply};
use parking_lot::Mutex;
use types::{Feature, Ino, SessionId};

use crate::server::Common;
use crate::volume::Volume;

/// Locks that keep the writes for each session in order. Those of different sessions share commits.
#[derive(Default)]
pub(crate) struct Records(Mutex<BTreeMap<SessionId, Arc<tokio::sync::Mutex<()>>>>);

impl Records {
    fn of(&self, session: SessionId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(session).or_default())
    }
}

impl Common {
    /// Whether every replica understands scopes. The feature level never goes down.
    async fn has_scopes(&self) -> Result<bool, CallError> {
        if !self.has_scopes.load(Ordering::Relaxed) {
            let level = namespace::level_in(&self.rows(namespace::row_of_level()).await?);
            let level = level.map_err(|error| CallError::Stopped(error.to_string()))?;
            self.has_scopes.fetch_or(Feature::LeaseScopes.is_in(level), Ordering::Relaxed);
        }
        Ok(self.has_scopes.load(Ordering::Relaxed))
    }
}

impl Volume {
    /// Ensures that the session's stored record permits a lease on these inodes. Returns `false` if the session is
    /// closed.
    pub(crate) async fn record(
        self: &Arc<Self>,
        session: SessionId,
        inos: &[Ino],
        lease: Lease,
    ) -> Result<bool, CallError> {
        let is_recorded = || self.with(|table, _| table.is_recorded(session, inos, lease));
        if is_recorded() {
            return Ok(true);
        }
        let _one = self.records.of(session).lock_owned().await;
        if self.common.has_scopes().await? {
            self.write_scope(session, ScopeChange::Widen(inos, lease)).await?;
        } else if !is_recorded() && self.write_highest(session, lease).await? {
            self.with(|table, now| table.set_recorded(session, lease, now));
        }
        Ok(is_recorded())
    }

    /// Clears the countdown of a session that was late, so that it can be renewed.
    pub(crate) async fn stop_countdown(self: &Arc<Self>, session: SessionId) -> Result<(), CallError> {
        let _one = self.records.of(session).lock_owned().await;
        self.write_scope(session, ScopeChange::Renew).await.map_err(|error| match error {
            // A mount repeats a poll only after this error.
            CallError::ReadOnly(why) => CallError::Lost(why),
            error => error,
        })
    }

    /// Narrows scopes and advances countdowns in the background. If a write fails, the row claims too much, which is safe.
    pub(crate) fn refresh_scopes(self: &Arc<Self>, checks_level: bool) {
        if !checks_level && !self.common.has_scopes.load(Ordering::Relaxed) {
            return;
        }
        let stale = self.with(|table, now| table.stale_scopes(now));
        // Write no countdown while the service is read-only: it might be impossible to clear it again.
        if stale.is_empty() || self.common.service.read_only().is_some() {
            return;
        }
        for session in stale {
            let Ok(one) = self.records.of(session).try_lock_owned() else { continue };
            let volume = Arc::clone(self);
            tokio::spawn(async move {
                let _one = one;
                if volume.common.has_scopes().await.unwrap_or(false) {
                    let _ = volume.write_scope(session, ScopeChange::Refresh).await;
                }
            });
        }
    }

    /// Deletes the scopes of closed sessions whose lock leases have ended. If that fails, the next leader does it.
    pub(crate) fn delete_evicted_scopes(self: &Arc<Self>) {
        for session in self.with(Table::take_ended_evictions) {
            let (volume, scope) = (Arc::clone(self), LeaseScope::default());
            let command = Command::RecordScope { volume: self.id, session, highest: Lease::None, scope };
            tokio::spawn(async move { volume.write(command).await });
        }
    }

    /// Records in the background that a session no longer writes, if that is so.
    pub(crate) fn demote_idle_writer(self: &Arc<Self>, session: SessionId) {
        if self.with(|table, _| table.recorded(session)) < Lease::Write {
            return;
        }
        let Ok(one) = self.records.of(session).try_lock_owned() else { return };
        if self.with(|table, now| table.demote_idle_writer(session, now)) {
            let volume = Arc::clone(self);
            tokio::spawn(async move {
                let _one = one;
                // If this fails, the row claims more than the session holds, which is safe.
                let _ = volume.write_highest(session, Lease::Read).await;
            });
        }
    }

    /// The caller must hold the session's lock.
    async fn write_scope(
        self: &Arc<Self>,
        session: SessionId,
        change: ScopeChange<'_>,
    ) -> Result<(), CallError> {
        let Some((highest, scope)) = self.with(|table, now| table.begin_scope(session, change, now)) else {
            return Ok(());
        };
        if self
            .write(Command::RecordScope { volume: self.id, session, highest, scope: scope.clone() })
            .await?
        {
            self.with(|table, now| table.end_scope(session, highest, scope, now));
            self.common.counters.scope_writes.add(1);
            return Ok(());
        }
        // The session may have been closed without passing through this server, and would then be refreshed forever.
        self.check_open(session).await.map(drop)
    }

    async fn write_highest(&self, session: SessionId, highest: Lease) -> Result<bool, CallError> {
        self.write(Command::RecordLeases { volume: self.id, session, highest }).await
    }

    async fn write(&self, command: Command) -> Result<bool, CallError> {
        Ok(self.common.service.call_promised(Envelope { slot: None, command }).await? == Reply::Done)
    }
}
