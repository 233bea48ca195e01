//! The start of an engine: it resumes the mounts of its predecessor, and opens those of the command line.
//!
//! Mounts resume concurrently. One that the metadata service keeps waiting, for example because this node has lost its grant for
//! the volume, keeps its buffered writes and is served later.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use meta_client::{ResumeError, SessionError};
use namespace::Query;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use types::VolumeId;

use super::{Common, Mounts, follow_key_file};
use crate::awaited::AwaitedMounts;
use crate::holder_link::{Link, Name};
use crate::{Opened, StartError, UnlockError};

/// How long the other mounts wait for one that is still resuming, once the metadata service answers.
const RESUMED_WITHIN: Duration = Duration::from_secs(1);

/// The tasks that recover the previous engine's arenas, by mount number.
pub type PendingRecoveries = BTreeMap<u32, JoinHandle<Result<crate::RecoveredArena, StartError>>>;

/// The number of a mount, the name of its volume, and whether that was opened.
type Outcome = (u32, String, anyhow::Result<(VolumeId, Opened)>);

/// Starts recovering the arenas of a dead engine. The result is empty if no engine has served before.
pub fn find_left(link: &Link) -> PendingRecoveries {
    let arena = |(number, _)| Some((number, link.item(number, Name::of_arena())?));
    let find = |(number, arena)| (number, tokio::task::spawn_blocking(move || crate::recover(arena)));
    link.mounts().into_iter().filter_map(arena).map(find).collect()
}

impl Mounts {
    /// Serves every volume for which the holder has a mount, and creates missing volumes that the command line names. A
    /// mount is released if its volume was closed and unmounted before the previous engine died. Some may still be
    /// [resuming](Mounts::resuming) on return.
    ///
    /// # Errors
    /// [`StartError::Closed`] if all volumes were closed. A mount that cannot be resumed is abandoned only if there are
    /// other mounts, or a CSI driver can recreate it.
    #[border::boxed]
    pub async fn start(
        common: Common,
        found: PendingRecoveries,
        awaited: AwaitedMounts,
    ) -> anyhow::Result<Arc<Mounts>> {
        let (tell_ended, hear_ended) = mpsc::unbounded_channel();
        let mounts = Arc::new(Mounts {
            common,
            served: Mutex::default(),
            resuming: watch::Sender::default(),
            awaited: Mutex::new(awaited),
            sessions: Mutex::default(),
            offered: Mutex::default(),
            ended: Mutex::default(),
            tell_ended,
            hear_ended: tokio::sync::Mutex::new(hear_ended),
            gone: watch::Sender::new(()),
        });
        let link = &mounts.common.link;
        let mut new = link.mounts();
        new.retain(|(number, _)| !found.contains_key(number));
        new.sort();
        // Resume existing sessions first, so that none is mistaken for a leftover.
        let (mut outcomes, late) = mounts.resume_all(found).await;
        for (number, name) in new {
            if link.is_driven() {
                // The CSI driver never got a confirmation, and has removed the mount.
                link.let_go(number);
                continue;
            }
            match mounts.open(number, &name, None).await {
                // Nothing uses the mounts yet, so the user gets the error instead of a dead mount.
                Err(error) if has_unusable_key(&error) => return Err(error),
                outcome => outcomes.push((number, name, outcome)),
            }
        }
        let (mut opened, mut failed) = (Vec::new(), Vec::new());
        for (number, name, outcome) in outcomes {
            match outcome {
                Ok((volume, one)) => opened.push((number, name, volume, one)),
                Err(error) => failed.push((number, name, error)),
            }
        }
        // If `up` is about to end, keep the mounts registered, so that a successor sees the same state if this engine
        // dies too.
        if opened.is_empty() && !link.is_driven() {
            // Prefer an error that the next engine can retry to one whose session has ended.
            failed.sort_by_key(|(number, _, error)| (!mounts.was_unmounted(*number, error), !is_over(error)));
            if failed.iter().all(|(.., error)| is_over(error)) {
                let awaited = std::mem::take(&mut *mounts.awaited.lock());
                for one in awaited.values() {
                    one.fail().await;
                }
            }
            match failed.pop() {
                Some((number, _, error)) if mounts.was_unmounted(number, &error) => return Err(error),
                Some((_, name, error)) => return Err(error.context(format!("cannot open volume {name}"))),
                None => {}
            }
        }
        for (number, name, error) in failed {
            mounts.abandon(number, &name, error).await?;
        }
        // Serve only once every new mount has an arena. A crash before that leaves nothing to resume, so no write may
        // be accepted.
        for (number, name, volume, one) in opened {
            mounts
                .serve(number, &name, volume, one)
                .await
                .with_context(|| format!("cannot serve volume {name}"))?;
        }
        tokio::spawn(Arc::clone(&mounts).serve_late(late));
        if let Some(path) = mounts.common.key_file.clone() {
            tokio::spawn(follow_key_file(Arc::downgrade(&mounts), path));
        }
        Ok(mounts)
    }

    /// Resumes the mounts that have an arena. Returns the outcomes so far, and the mounts that take too long.
    async fn resume_all(self: &Arc<Self>, mut found: PendingRecoveries) -> (Vec<Outcome>, JoinSet<Outcome>) {
        let (mut outcomes, mut running) = (Vec::<Outcome>::new(), JoinSet::new());
        let mut waiting = BTreeMap::new();
        for (number, name) in self.common.link.mounts() {
            let Some(recovery) = found.remove(&number) else { continue };
            let recovered = recovery.await.context("cannot recover the previous engine's buffered writes");
            match recovered.and_then(|left| left.map_err(anyhow::Error::from)) {
                Ok(left) => {
                    waiting.insert(number, (left.volume(), name.clone()));
                    let mounts = Arc::clone(self);
                    running.spawn(async move {
                        let opened = mounts.open(number, &name, Some(left)).await;
                        (number, name, opened)
                    });
                }
                Err(error) => outcomes.push((number, name, Err(error))),
            }
        }
        // During an outage all mounts wait, and the engine must not look ready.
        let mut overdue = pin!(async {
            if self.service().read(Query::Time).await.is_ok() {
                tokio::time::sleep(RESUMED_WITHIN).await;
            }
        });
        loop {
            let has_work =
                self.common.link.is_driven() || outcomes.iter().any(|(.., outcome)| outcome.is_ok());
            // Both are cancel safe.
            let next = tokio::select! {
                biased;
                next = running.join_next() => next,
                () = &mut overdue, if has_work && !self.common.is_alone => None,
            };
            let Some(Ok(outcome)) = next else { break };
            waiting.remove(&outcome.0);
            outcomes.push(outcome);
        }
        for (_, name) in waiting.values() {
            tracing::warn!(volume = name, "this mount is still resuming; serving the others first");
        }
        self.resuming.send_replace(waiting);
        (outcomes, running)
    }

    /// Serves each of the remaining mounts as soon as it has resumed.
    async fn serve_late(self: Arc<Self>, mut late: JoinSet<Outcome>) {
        while let Some(Ok((number, name, outcome))) = late.join_next().await {
            let is_abandoned = outcome.is_err();
            let done = match outcome {
                Ok((volume, one)) => self.serve(number, &name, volume, one).await,
                Err(error) => self.abandon(number, &name, error).await,
            };
            if let Err(error) = done {
                let error = format!("{error:#}");
                tracing::error!(
                    volume = name,
                    error,
                    "cannot resume a mount; exiting, and the next engine will try again"
                );
                std::process::exit(1);
            }
            self.resuming.send_modify(|all| drop(all.remove(&number)));
            if is_abandoned && !self.common.link.is_driven() {
                // It may have been the last one. The receiver is gone when everything stops.
                let _ = self.tell_ended.send(number);
            }
        }
    }

    /// Releases a mount that cannot be opened. Returns the error if the next engine may succeed.
    async fn abandon(&self, number: u32, name: &str, error: anyhow::Error) -> anyhow::Result<()> {
        if !is_mount_specific(&error) {
            return Err(error.context(format!("cannot open volume {name}")));
        }
        if !self.was_unmounted(number, &error) {
            let error = format!("{error:#}");
            tracing::error!(
                volume = name,
                error,
                "cannot resume this mount, so it will return errors; other mounts are not affected"
            );
        }
        let awaited = self.awaited.lock().remove(&number);
        if let Some(awaited) = awaited {
            awaited.abandon().await;
        }
        self.common.link.let_go(number);
        Ok(())
    }

    fn was_unmounted(&self, number: u32, error: &anyhow::Error) -> bool {
        is_closed(error) && !self.common.link.is_mounted(number)
    }

    /// The names of the volumes whose mounts are still resuming.
    pub fn resuming(&self) -> Vec<String> {
        self.resuming.borrow().values().map(|(_, name)| name.clone()).collect()
    }

    /// Waits until the mount of a volume, or every mount, is served or abandoned. Cancel safe.
    #[border::boxed]
    pub async fn resumed(&self, volume: Option<VolumeId>) {
        let mut resuming = self.resuming.subscribe();
        let is_other = |one: &(VolumeId, String)| volume.is_some_and(|volume| volume != one.0);
        // `self` owns the sender.
        drop(resuming.wait_for(|all| all.values().all(is_other)).await);
    }
}

/// Whether everything is stored, and the session is over: closed by an engine before it died, or by the metadata service.
pub fn is_closed(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StartError::Closed(_)))
}

/// Whether the session has ended, so that no engine can resume it, regardless of unflushed data.
pub fn is_over(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(StartError::Resume { source: ResumeError::Session(SessionError::Fenced), .. }) => true,
        _ => is_closed(error),
    }
}

/// Whether a key was given, and does not unlock the volume. A volume for which none was given fails alone.
fn has_unusable_key(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(StartError::Locked { source, .. }) if !matches!(source, UnlockError::NoMasterKey)
    )
}

/// Whether the error is specific to this mount and would recur on a retry.
fn is_mount_specific(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(
            StartError::Closed(_)
                | StartError::Recover(_)
                | StartError::Loss(_)
                | StartError::Resume { .. }
                | StartError::OpenFiles(_)
                | StartError::Locked { .. }
                | StartError::Adopt(_)
                | StartError::Replay { .. }
                | StartError::CommitIntents { .. }
                | StartError::NoVolume(_)
        )
    )
}
