//! Commands: other sessions return their leases on what a command changes before it is logged.
//!
//! The inode that loses a name is known only from the directory. So the directory and the name are claimed first, which keeps
//! the name from changing, and the inode is looked up and claimed after that.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use leases::{Access, Request};
use meta_client::{CallError, MetaFuture, MetaService, RunToEnd};
use namespace::{
    Answer, Command, Commit, Content, Envelope, Expected, FileKind, Journaled, Lease, Query, Reply,
    SnapshotChange, TargetName, Targets,
};
use types::{Ino, Nanos, SessionId, VolumeId};

use crate::server::Server;
use crate::stalled::{Unstored, needs_contents};
use crate::volume::{Admission, Volume};

/// How a command is sent to the wrapped service.
pub(crate) type SendBy = fn(&dyn MetaService, Envelope) -> MetaFuture<Reply>;

impl Server {
    pub(crate) fn call(self: &Arc<Self>, envelope: Envelope, send: SendBy) -> MetaFuture<Reply> {
        let now = self.common.now();
        self.common.traffic.lock().note(&envelope, now);
        if let Command::FenceSession { volume, session } = envelope.command {
            let server = Arc::clone(self);
            // The mount stops once it hears of the revocation, so the command must follow even if its caller goes away.
            return Box::pin(RunToEnd::new(async move {
                server.revoke(volume, session).await?;
                server.pass(envelope, send).await
            }));
        }
        let journal = envelope.slot.filter(|_| matches!(envelope.command, Command::Journal { .. }));
        let writer = journal.and_then(|slot| {
            let volume = self.loaded(slot.volume)?;
            let may_write = volume.with(|table, _| table.recorded(slot.session)) == Lease::Write;
            may_write.then_some((volume, slot.session))
        });
        let reply = self.note_and_pass(envelope, send);
        match writer {
            Some((volume, session)) => Box::pin(async move { volume.excuse_stall(session, reply).await }),
            None => reply,
        }
    }

    /// Notes the progress and the new files of a journal before it passes.
    fn note_and_pass(self: &Arc<Self>, envelope: Envelope, send: SendBy) -> MetaFuture<Reply> {
        if let (Command::Journal { commands }, Some(slot)) = (&envelope.command, envelope.slot) {
            let (created, volume) = (created_by(commands), self.loaded(slot.volume));
            if let Some(volume) = volume.as_ref().filter(|_| commands.iter().any(stores_extents)) {
                volume.with(|table, now| table.note_progress(slot.session, now));
            }
            let note =
                |volume: Arc<Volume>| volume.with(|table, _| table.note_created(slot.session, &created));
            if !created.is_empty() && !volume.is_some_and(note) {
                let server = Arc::clone(self);
                return Box::pin(async move {
                    server.volume(slot.volume).await?.lease_created(slot.session, &created).await?;
                    server.pass(envelope, send).await
                });
            }
        }
        self.pass(envelope, send)
    }

    fn pass(self: &Arc<Self>, envelope: Envelope, send: SendBy) -> MetaFuture<Reply> {
        let server = Arc::clone(self);
        let effect = match (&envelope.command, envelope.slot) {
            (Command::Journal { commands }, Some(slot)) => {
                let replays = commands.iter().any(|item| matches!(item.command, Command::Replay(_)));
                replays.then_some(Effect::ChangesBlocked(slot.volume))
            }
            (Command::Replay(_), Some(slot)) => Some(Effect::ChangesBlocked(slot.volume)),
            (command, Some(slot)) if command.targets() != Targets::default() => {
                return Box::pin(async move { server.change(slot.volume, envelope, send).await });
            }
            (&Command::TwoWay(volume, _), None) => {
                return Box::pin(async move { server.change(volume, envelope, send).await });
            }
            (Command::TouchAll { reads }, Some(slot)) => Some(Effect::Touches(slot.volume, reads.clone())),
            (Command::ReserveInodes, Some(slot)) => Some(Effect::Reserves(slot.volume, slot.session)),
            (Command::CloseSession { volume, session } | Command::FenceSession { volume, session }, _) => {
                Some(Effect::ClosesSession(*volume, *session))
            }
            (
                Command::OpenNumbered { volume, .. }
                | Command::OpenAdopting { volume, .. }
                | Command::OpenShared { volume, .. }
                | Command::JoinShared { volume, .. },
                _,
            ) => Some(Effect::ChangesBlocked(*volume)),
            (Command::RegisterNode { .. }, _) => Some(Effect::ClosesAnySession),
            (
                Command::DeleteVolume { volume } | Command::Snapshot(SnapshotChange::Trash { volume, .. }),
                _,
            ) => Some(Effect::ClosesVolume(*volume)),
            _ => None,
        };
        // Sent before the future is polled, so that these commands are logged in the order of the calls.
        let reply = send(self.common.service.as_ref(), envelope);
        let Some(effect) = effect else { return reply };
        Box::pin(RunToEnd::new(async move {
            let reply = reply.await?;
            if !matches!(reply, Reply::Failed(_)) {
                server.follow(effect, &reply).await?;
            }
            Ok(reply)
        }))
    }

    async fn change(&self, volume: VolumeId, envelope: Envelope, send: SendBy) -> Result<Reply, CallError> {
        let (volume, session) = (self.volume(volume).await?, envelope.slot.map(|slot| slot.session));
        let targets = envelope.command.targets();
        // A replay never undoes a name change, so those need not wait for it. Other commands fail in the state machine
        // once the replay is overdue.
        let passes_blocked = !matches!(envelope.command, Command::TwoWay(..))
            && (!targets.names.is_empty()
                || targets.changed.iter().chain(&targets.read).any(|ino| volume.is_overdue(*ino)));
        let (admissions, unstored) =
            claim(&volume, session, &envelope.command, targets, passes_blocked).await?;
        let reply = send(self.common.service.as_ref(), envelope);
        // The inodes stay marked until the command is applied, even if its caller goes away.
        RunToEnd::new(async move {
            let _admissions = admissions;
            reply.await.map(|reply| unstored.foresee_in(reply))
        })
        .await
    }

    /// Drops the leases of what a command has closed, and updates the blocked files.
    async fn follow(&self, effect: Effect, reply: &Reply) -> Result<(), CallError> {
        match effect {
            Effect::Reserves(volume, session) => {
                if let (Some(volume), Reply::Reserved { first, count }) = (self.loaded(volume), reply) {
                    volume.with(|table, _| table.note_reserved(session, *first..=Ino(first.0 + count - 1)));
                }
            }
            Effect::Touches(volume, reads) => {
                if let (Some(volume), Reply::Done) = (self.loaded(volume), reply)
                    && let Answer::Time(time) = self.common.service.read(Query::Time).await?
                {
                    // The clock of a reader may be ahead.
                    let reads = reads.into_iter().map(|(ino, at)| (ino, at.min(time)));
                    volume.atimes.lock().add(reads, self.common.now());
                }
            }
            Effect::ChangesBlocked(volume) => self.volume(volume).await?.find_blocked().await?,
            Effect::ClosesSession(volume, session) => {
                if let Some(volume) = self.loaded(volume) {
                    volume.remove(session).await?;
                }
            }
            Effect::ClosesVolume(volume) => drop(self.volumes().remove(&volume)),
            Effect::ClosesAnySession => {
                for volume in self.all() {
                    let holders = volume.report().sessions;
                    if holders.is_empty() {
                        continue;
                    }
                    let open = self.common.sessions(volume.id).await?;
                    for holder in holders {
                        if open.iter().all(|open| open.info.session != holder.session) {
                            volume.remove(holder.session).await?;
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

impl Volume {
    /// Gives a session the write leases on the inodes that its journal creates, after widening its scope.
    async fn lease_created(self: &Arc<Self>, session: SessionId, created: &[Ino]) -> Result<(), CallError> {
        while !self.with(|table, _| table.note_created(session, created)) {
            if !self.record(session, created, Lease::Write).await? {
                // The session is closed, so its journal is refused.
                break;
            }
        }
        Ok(())
    }
}

fn created_by(commands: &[Journaled]) -> Vec<Ino> {
    let created = |item: &Journaled| match item.expected {
        Expected::Ino(ino) => Some(ino),
        _ => None,
    };
    commands.iter().filter_map(created).collect()
}

/// Whether a command proves that its mount reaches the agents.
fn stores_extents(item: &Journaled) -> bool {
    matches!(&item.command, Command::Commit(Commit { content: Content::Segments { extents, .. }, .. }) if !extents.is_empty())
}

/// What a command means for the lease table.
enum Effect {
    /// The command reserves inode numbers for files that a session will create.
    Reserves(VolumeId, SessionId),
    /// The command updates atimes that other sessions may have cached.
    Touches(VolumeId, Vec<(Ino, Nanos)>),
    ClosesSession(VolumeId, SessionId),
    /// The command may close sessions from a node's earlier start, in any volume.
    ClosesAnySession,
    ClosesVolume(VolumeId),
    /// The command opens a session or replays intents, which may change the set of blocked files.
    ChangesBlocked(VolumeId),
}

/// Waits until no other session has a conflicting lease on anything that a command changes.
async fn claim(
    volume: &Arc<Volume>,
    session: Option<SessionId>,
    command: &Command,
    targets: Targets<'_>,
    passes_blocked: bool,
) -> Result<(Vec<Admission>, Unstored), CallError> {
    let mut claimed = Vec::new();
    let mut request = |inodes: Vec<(Ino, Access)>| {
        let first = claimed.len();
        claimed.extend(inodes.iter().map(|(ino, _)| *ino));
        let contents = if needs_contents(command) { claimed[first..].to_vec() } else { Vec::new() };
        Request { session, inodes, passes_blocked, contents, ..Request::default() }
    };
    let changed = targets.changed.iter().map(|ino| (*ino, Access::Change));
    let inodes = changed.chain(targets.read.map(|ino| (ino, Access::Read))).collect();
    let names = targets.names.iter().map(hash).collect();
    let mut admissions = vec![volume.admit(Request { names, ..request(inodes) }).await?.1];

    let mut inodes = Vec::new();
    for name in targets.names.iter().filter(|name| name.is_unlinked) {
        inodes.extend(unlinked_by(volume, name).await?);
    }
    if !inodes.is_empty() {
        admissions.push(volume.admit(Request { is_continuation: true, ..request(inodes) }).await?.1);
    }
    let mut unstored = Unstored::default();
    unstored.collect(volume, session, &claimed);
    Ok((admissions, unstored))
}

async fn unlinked_by(volume: &Volume, name: &TargetName<'_>) -> Result<Option<(Ino, Access)>, CallError> {
    let query = Query::Lookup { volume: volume.id, parent: name.parent, name: name.name.to_vec() };
    Ok(match volume.common.service.read(query).await? {
        Answer::Attr(attr) if attr.kind == FileKind::Directory => Some((attr.ino, Access::UnlinkDirectory)),
        Answer::Attr(attr) => Some((attr.ino, Access::Unlink)),
        _ => None,
    })
}

/// Hashes a name. A collision is harmless: the two commands merely wait for each other.
fn hash(name: &TargetName<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (name.parent, name.name).hash(&mut hasher);
    hasher.finish()
}
