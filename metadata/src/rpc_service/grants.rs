//! Checks the requests of clients against their nodes' grants, after [`rights`](super::rights) has checked their roles.
//!
//! A request for a volume that the node does not have open is refused. One of an open session is told to wait instead: a refusal
//! would end the mount and lose its buffered writes, and the grant may still arrive.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use meta_client::CallError;
use meta_client::protocol::{Refusal, Response};
use namespace::{
    Answer, Command, Commit, Envelope, FallocateMode, LeaseRequest, LeaseResponse, PolicyChange, Query,
    Replay, Reply, SnapshotAnswer, SnapshotQuery,
};
use remote::Verdict;
use status::node_access::Attempt;
use types::block::device_size;
use types::{Errno, Ino, SessionId, VolumeId};

use super::{Inner, Refused, answer_none};
use crate::node_access::Table;

/// The response to a request that is not run.
type Instead = Result<Vec<u8>, Refused>;

/// The empty attribute that a node sets on the source of a bind mount, such as the `subPath` of a pod that only reads.
const MOUNTED_XATTR: &[u8] = b"trusted.holdfast.mounted";

/// What a command needs of its node's grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Need<'a> {
    /// It concerns no volume, or only keeps or ends a session. It has no slot, so waiting would hold up the node's other volumes.
    Nothing,
    /// It opens a session.
    Open,
    /// Mounts send it although their applications only read.
    Read,
    /// It changes the volume.
    Write,
    /// It commits a file's writes. An exclusive mount that only reads must do that for the intents that it finds.
    Commit(&'a Commit),
    /// The same on a shared mount. It may fail.
    Replay(&'a Replay),
    /// It extends a file to this size. The CSI driver does that to an expanded block volume, also for pods that only read.
    Growth(u64),
    /// It moves a file's data in the background, and may fail.
    Compaction(Ino),
    /// It changes the volume in the background, has no slot, and the mount goes on after this error.
    Optional(Errno),
}

fn need_of(command: &Command) -> Need<'_> {
    match command {
        Command::RegisterNode { .. }
        | Command::Reopen { .. }
        | Command::ReopenBeside { .. }
        | Command::Settle { .. }
        | Command::CloseSession { .. }
        | Command::FenceSession { .. } => Need::Nothing,
        Command::OpenNumbered { .. }
        | Command::OpenAdopting { .. }
        | Command::OpenShared { .. }
        | Command::JoinShared { .. } => Need::Open,
        // The first key of a volume replaces none.
        Command::Policy(_, _, PolicyChange::SetKey { old, .. }) if old.is_empty() => Need::Read,
        Command::Policy(_, _, PolicyChange::SetKey { .. }) => Need::Optional(Errno::EDQUOT),
        Command::Policy(_, _, PolicyChange::CheckOptions) => Need::Read,
        Command::Policy(
            _,
            _,
            PolicyChange::Index(_) | PolicyChange::ReviewPaths | PolicyChange::ConfirmKey(_),
        ) => Need::Optional(Errno::EROFS),
        // The commands in the first two are checked by themselves.
        Command::Journal { .. }
        | Command::ForRequest { .. }
        | Command::Touch { .. }
        | Command::TouchAll { .. }
        | Command::Unpin { .. }
        | Command::UnpinAll { .. }
        | Command::Lock { .. }
        | Command::Unlock { .. }
        | Command::CountQuota { .. }
        | Command::ResumeFrom { .. }
        | Command::RestoreUnsent { .. }
        | Command::ReserveInodes
        | Command::SetSessionKind(_) => Need::Read,
        Command::SetXattr { name, value, .. } if name == MOUNTED_XATTR && value.is_empty() => Need::Read,
        Command::Commit(commit) => Need::Commit(commit),
        Command::Replay(replay) => Need::Replay(replay),
        Command::Fallocate { mode: FallocateMode::Allocate, offset, len, .. } => {
            Need::Growth(offset.saturating_add(*len))
        }
        Command::Rewrite { ino, .. } => Need::Compaction(*ino),
        Command::Create { .. }
        | Command::CreateNameless { .. }
        | Command::Link { .. }
        | Command::Unlink { .. }
        | Command::Rmdir { .. }
        | Command::Rename { .. }
        | Command::SetAttr { .. }
        | Command::SetXattr { .. }
        | Command::RemoveXattr { .. }
        | Command::GrantWrite { .. }
        | Command::Intent(_)
        | Command::Fallocate { .. }
        | Command::CopyRange { .. }
        | Command::SetQuota { .. }
        | Command::RemoveQuota { .. }
        | Command::OwnerQuota(..)
        | Command::Write { .. }
        | Command::Publish(_) => Need::Write,
        // The role of a client allows none of these.
        Command::AddDisk { .. }
        | Command::AddGroup { .. }
        | Command::DiskAbsent { .. }
        | Command::DiskBack { .. }
        | Command::SlotFilled { .. }
        | Command::ReplaceSlot { .. }
        | Command::RetireDisk { .. }
        | Command::SlotAbsent { .. }
        | Command::TakeSlot { .. }
        | Command::CreateVolume { .. }
        | Command::CreateWithOptions { .. }
        | Command::SetLimit { .. }
        | Command::DeleteVolume { .. }
        | Command::Reclaim { .. }
        | Command::DropExtents { .. }
        | Command::OpenSession { .. }
        | Command::Restored { .. }
        | Command::Placement(_)
        | Command::Snapshot(_)
        | Command::RecordLeases { .. }
        | Command::RecordScope { .. }
        | Command::TwoWay(..) => Need::Write,
    }
}

/// Collects the commands that contain no other.
#[allow(clippy::wildcard_enum_match_arm)] // `need_of` has the rules
fn leaves<'a>(command: &'a mut Command, all: &mut Vec<&'a mut Command>) {
    match command {
        Command::Journal { commands } => {
            for item in commands {
                leaves(&mut item.command, all);
            }
        }
        Command::ForRequest { command, .. } => leaves(&mut command.0, all),
        leaf => all.push(leaf),
    }
}

/// Tells a mount to send its request again.
pub(super) fn wait(volume: VolumeId) -> Instead {
    Ok(Response::Later(format!("this node has no grant for this request on volume {volume}")).to_bytes())
}

fn fail(errno: Errno) -> Instead {
    Ok(Response::Reply { reply: Reply::Failed(errno), read_only: None }.to_bytes())
}

impl Inner {
    /// Refuses a node that may not open a volume.
    async fn check_opening(&self, table: &Table, node: u64, volume: VolumeId) -> Result<(), Instead> {
        if self.gate.admits_opening(table, node, volume).await {
            return Ok(());
        }
        let why = match table.limited.contains(&node) {
            true => format!("the token with which this node has joined does not allow volume {volume}"),
            false => format!(
                "this node may not open volume {volume}, because the operator has reported no pod here that uses its \
                 claim; if there is one, check that the operator is running"
            ),
        };
        Err(Err(Refused(Refusal::NotYours, why)))
    }

    /// Checks a command of a client, whose session it is if it names one. It may replace a compaction or a replay with one that
    /// fails.
    pub(super) async fn check_command(&self, node: u64, envelope: &mut Envelope) -> Result<(), Instead> {
        let (need, table, slot) = (need_of(&envelope.command), self.gate.table(), envelope.slot);
        let Some(volume) = envelope.volume().filter(|_| need != Need::Nothing) else { return Ok(()) };
        if need == Need::Open {
            return self.check_opening(&table, node, volume).await;
        }
        if !table.lacks(node, volume, Attempt::Write) {
            return Ok(());
        }
        if let Some(slot) = slot
            && self.is_closed(volume, slot.session).await.map_err(answer_none)?
        {
            return Err(Ok(Response::Reply { reply: Reply::Fenced, read_only: None }.to_bytes()));
        }
        let held = || if slot.is_some() { wait(volume) } else { fail(Errno::EACCES) };
        if table.lacks(node, volume, Attempt::Use) {
            return if self.gate.admits(&table, node, volume, Attempt::Use) { Ok(()) } else { Err(held()) };
        }
        let (mut all, mut writes) = (Vec::new(), false);
        leaves(&mut envelope.command, &mut all);
        for command in all {
            match need_of(command) {
                Need::Nothing | Need::Open | Need::Read => {}
                Need::Write => writes = true,
                Need::Growth(size) => {
                    writes = writes || !self.is_within_device(volume, size).await.map_err(answer_none)?;
                }
                Need::Commit(commit) => {
                    writes = match slot.filter(|_| !writes) {
                        Some(slot) => !self.commits_intents(slot, commit).await.map_err(answer_none)?,
                        None => true,
                    };
                }
                Need::Replay(_) | Need::Compaction(_) | Need::Optional(_) if !table.is_enforced(node) => {}
                // It then fails like one that another mount has preceded.
                Need::Replay(replay) => {
                    if !self.replays_intents(volume, replay).await.map_err(answer_none)? {
                        let stale = Replay { applied: replay.commit.applied, ..replay.clone() };
                        *command = Command::Replay(stale);
                    }
                }
                // It must use up its slot, so it is logged.
                Need::Compaction(ino) => {
                    *command =
                        Command::Rewrite { ino, from: Vec::new(), extents: Vec::new(), to: Vec::new() };
                }
                Need::Optional(errno) => return Err(fail(errno)),
            }
        }
        if !writes || self.gate.admits(&table, node, volume, Attempt::Write) { Ok(()) } else { Err(held()) }
    }

    /// Whether this is a block volume of at least `size`. Its file is thin, so an allocation changes no data.
    async fn is_within_device(&self, volume: VolumeId, size: u64) -> Result<bool, CallError> {
        let answer = self.service.read(Query::Volume { volume }).await?;
        Ok(
            matches!(answer, Answer::Volume(info) if info.options.is_block() && size <= device_size(info.limit)),
        )
    }

    /// Checks a lease request for a client's own session.
    pub(super) async fn check_lease(&self, node: u64, request: &LeaseRequest) -> Result<(), Instead> {
        let (table, volume, session) = (self.gate.table(), request.volume, request.session);
        if !table.lacks(node, volume, Attempt::Use) {
            return Ok(());
        }
        if self.is_closed(volume, session).await.map_err(answer_none)? {
            return Err(Ok(Response::Lease(LeaseResponse::Fenced).to_bytes()));
        }
        if self.gate.admits(&table, node, volume, Attempt::Use) { Ok(()) } else { Err(wait(volume)) }
    }

    /// Whether a session has ended. Its owner is still cached then, and its mount must fail instead of waiting for a grant.
    async fn is_closed(&self, volume: VolumeId, session: SessionId) -> Result<bool, CallError> {
        let answer = self.service.read(namespace::row_of_session_id(volume, session)).await?;
        Ok(matches!(answer, Answer::Rows(rows) if rows.is_empty()))
    }

    /// Checks a client's query that needs no session. A new engine sends some of them to find out whether its sessions are open.
    pub(super) async fn check_lookup(&self, table: &Table, node: u64, query: &Query) -> Result<(), Instead> {
        let volume = match query.volume() {
            Some(volume) => volume,
            None if table.mode.is_none() && table.limited.is_empty() => return Ok(()),
            None => {
                let found = self.service.read(query.clone()).await.map_err(answer_none)?;
                let Answer::Volume(found) = found else { return Ok(()) };
                found.id
            }
        };
        let is_known = !matches!(query, Query::NextSession { .. })
            && (!table.lacks(node, volume, Attempt::Use)
                || self.has_session(volume, node).await.map_err(answer_none)?);
        if is_known { Ok(()) } else { self.check_opening(table, node, volume).await }
    }

    /// Whether a client may use a volume's content: its node has a session and a grant. To read the volume's extents, having both
    /// for a clone is enough.
    ///
    /// Only the node's `own` request is noted. Agents also ask by themselves, about nodes that may be dead.
    pub(super) async fn may_use(
        &self,
        table: &Table,
        volume: VolumeId,
        node: u64,
        reads_extents: bool,
        own: bool,
    ) -> Result<Verdict, CallError> {
        let has_session = self.has_session(volume, node).await?;
        let is_granted = |volume| !table.lacks(node, volume, Attempt::Use);
        if has_session && is_granted(volume) {
            return Ok(Verdict::Allowed);
        }
        let clone = if reads_extents { self.clone_in_use(volume, node).await? } else { None };
        let Some(used) = clone.or(has_session.then_some(volume)) else { return Ok(Verdict::NoSession) };
        let is_allowed = is_granted(used)
            || clone.is_some() && self.has_clone_among(volume, table.volumes_of(node)).await
            || if own { self.gate.admits(table, node, used, Attempt::Use) } else { !table.is_enforced(node) };
        Ok(if is_allowed { Verdict::Allowed } else { Verdict::Suspended })
    }

    /// Whether one of the `granted` volumes descends from `volume`. The session that was found may be that of another clone.
    async fn has_clone_among(&self, volume: VolumeId, granted: Vec<VolumeId>) -> bool {
        for one in granted {
            if self.service.is_reachable(one)
                && let Ok(Answer::Snapshots(SnapshotAnswer::Catalog(catalog))) =
                    self.service.read(Query::Snapshots(SnapshotQuery::Catalog(one))).await
                && catalog.ancestors.contains(&volume)
            {
                return true;
            }
        }
        false
    }
}
