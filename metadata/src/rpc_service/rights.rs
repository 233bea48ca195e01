//! Authorization: which role may send which command and query. Fencing trusts the node's number, so it comes from the
//! connection, never from a request.
//!
//! No match on the kind of a request has a wildcard, so a new one does not compile until it has a rule.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

#[allow(clippy::wildcard_enum_match_arm)] // it refuses what it does not list
mod replicator;

use meta_client::protocol::Refusal;
use namespace::{
    Command, Envelope, JOURNAL_COMMANDS_MAX, LEASES_PER_MESSAGE, LeaseAction, LeaseRequest, Query,
    is_of_disks, volume_of_range,
};
use types::{SessionId, VolumeId};

/// The role of a process in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Role {
    /// Mounts volumes on its node.
    Client,
    /// Serves the disks of its node.
    Agent,
    /// Runs the cluster: it may do all that can be asked for more than once.
    Operator,
    /// Transfers replicated volumes.
    Replicator,
    /// The leader of partition 0, in another partition. It may do all that the service itself may.
    Leader,
}

impl Role {
    /// The role of a process that connects with a certificate of this kind.
    pub(crate) fn of(role: identity::Role) -> Role {
        match role {
            identity::Role::Operator => Role::Operator,
            identity::Role::Client => Role::Client,
            identity::Role::Replicator => Role::Replicator,
            identity::Role::Agent | identity::Role::Metadata => Role::Agent,
        }
    }
}

/// The sender of a request, as the connection has authenticated it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Caller {
    /// What it is.
    pub role: Role,
    /// On which node.
    pub node: u64,
}

/// Why a request is not answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Refused(pub(super) Refusal, pub(super) String);

/// What a caller may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Right {
    /// This.
    Granted,
    /// This, if the session is its node's.
    OfSession(VolumeId, SessionId),
    /// This, if its node has a session of the volume.
    OfVolume(VolumeId),
    /// This, if the volume or one of its clones is replicated.
    OfReplicated(VolumeId),
    /// As `OfReplicated`, or if the volume is in a backup plan. For the row of an extent, a plan of a clone is enough.
    OfExported(VolumeId),
}

/// The owner of a command.
enum Owner {
    /// A mount's, in one of its slots.
    Mount,
    /// That of the clients of a node.
    Node(u64),
    /// That of the client that has the session.
    Session(VolumeId, SessionId),
    Agent,
    Operator,
    /// The service's own: run twice it does harm, and what comes from another process may come twice.
    Service,
}

fn owner_of(command: &Command) -> Owner {
    match command {
        Command::RegisterNode { node, .. }
        | Command::OpenNumbered { node, .. }
        | Command::OpenAdopting { node, .. }
        | Command::JoinShared { node, .. }
        | Command::OpenShared { node, .. } => Owner::Node(*node),
        Command::CloseSession { volume, session }
        | Command::FenceSession { volume, session }
        | Command::Settle { volume, session, .. }
        | Command::Policy(volume, session, _)
        | Command::ReopenBeside { volume, session, .. }
        | Command::Reopen { volume, session, .. } => Owner::Session(*volume, *session),
        Command::DropExtents { .. } => Owner::Agent,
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
        | Command::Reclaim { .. } => Owner::Operator,
        // A second one is EBUSY by the first, and ends all sessions that were opened since.
        Command::OpenSession { .. } | Command::Restored { .. } => Owner::Service,
        Command::Placement(_)
        | Command::Snapshot(_)
        | Command::RecordLeases { .. }
        | Command::RecordScope { .. } => Owner::Service,
        Command::Create { .. }
        | Command::CreateNameless { .. }
        | Command::Link { .. }
        | Command::Unlink { .. }
        | Command::Rmdir { .. }
        | Command::Rename { .. }
        | Command::Unpin { .. }
        | Command::SetAttr { .. }
        | Command::SetXattr { .. }
        | Command::RemoveXattr { .. }
        | Command::GrantWrite { .. }
        | Command::Commit(_)
        | Command::Intent(_)
        | Command::Replay(_)
        | Command::Fallocate { .. }
        | Command::CopyRange { .. }
        | Command::Touch { .. }
        | Command::TouchAll { .. }
        | Command::Journal { .. }
        | Command::SetQuota { .. }
        | Command::RemoveQuota { .. }
        | Command::CountQuota { .. }
        | Command::OwnerQuota(..)
        | Command::Write { .. }
        | Command::UnpinAll { .. }
        | Command::Lock { .. }
        | Command::Unlock { .. }
        | Command::ResumeFrom { .. }
        | Command::RestoreUnsent { .. }
        | Command::ForRequest { .. }
        | Command::ReserveInodes
        | Command::TwoWay(..)
        | Command::Publish(_)
        | Command::SetSessionKind(_)
        | Command::Rewrite { .. } => Owner::Mount,
    }
}

/// What `caller` needs for a command.
pub(super) fn of_command(caller: &Caller, envelope: &Envelope) -> Result<Right, Refused> {
    let not_allowed = |why: &str| Err(Refused(Refusal::NotAllowed, why.into()));
    if let Command::Journal { commands } = &envelope.command
        && commands.len() > JOURNAL_COMMANDS_MAX
    {
        let why =
            format!("a journal of {} commands exceeds the limit of {JOURNAL_COMMANDS_MAX}", commands.len());
        return Err(Refused(Refusal::TooMuch, why));
    }
    match (owner_of(&envelope.command), envelope.slot, caller.role) {
        (.., Role::Leader) => Ok(Right::Granted),
        (.., Role::Replicator) => replicator::of_command(caller, envelope),
        _ if matches!(envelope.command, Command::TwoWay(..)) => {
            not_allowed("only a replicator may merge another site's changes")
        }
        (Owner::Service, ..) => {
            not_allowed("the command is not idempotent, so only the metadata service may issue it")
        }
        (Owner::Mount, None, _) => not_allowed("a command from a mount requires a slot"),
        (Owner::Mount, Some(_), Role::Operator) => Ok(Right::Granted),
        (Owner::Mount, Some(slot), Role::Client) => Ok(Right::OfSession(slot.volume, slot.session)),
        (Owner::Mount, Some(_), Role::Agent) => not_allowed("agents may not send mount commands"),
        // It would be run all the same.
        (_, Some(_), _) => not_allowed("only mount commands may have a slot"),
        (_, None, Role::Operator) | (Owner::Agent, None, Role::Agent) => Ok(Right::Granted),
        (Owner::Node(node), None, Role::Client) if node == caller.node => Ok(Right::Granted),
        (Owner::Node(node), None, Role::Client) => {
            Err(Refused(Refusal::NotYours, format!("the command applies to another node ({node:016x})")))
        }
        (Owner::Session(volume, session), None, Role::Client) => Ok(Right::OfSession(volume, session)),
        (_, _, role) => not_allowed(&format!("role {role:?} may not send this command")),
    }
}

/// Checks a lease request, except that its session must be one of the caller's node.
pub(super) fn check_lease(caller: &Caller, request: &LeaseRequest) -> Result<(), Refused> {
    let count = match &request.action {
        _ if caller.role == Role::Agent => {
            return Err(Refused(Refusal::NotAllowed, "agents may not hold leases".into()));
        }
        LeaseAction::Read { query, .. }
            if query.target().is_none_or(|(volume, _)| volume != request.volume) =>
        {
            return Err(Refused(
                Refusal::NotAllowed,
                "the query must be about an inode of the session's volume".into(),
            ));
        }
        LeaseAction::Read { query, .. } => return of_query(caller, query).map(drop),
        LeaseAction::Acquire { inos, .. } => inos.len(),
        LeaseAction::Release(returned) => returned.len(),
        LeaseAction::MakeWay { uses, .. } => uses.len(),
        LeaseAction::Mark { stalled, ended, .. } => stalled.len() + ended.len(),
        LeaseAction::FlushMounts => {
            return Err(Refused(
                Refusal::NotAllowed,
                "only the metadata service asks mounts to flush".into(),
            ));
        }
        LeaseAction::Poll { .. }
        | LeaseAction::Join { .. }
        | LeaseAction::AwaitFlush { .. }
        | LeaseAction::ListMarks { .. }
        | LeaseAction::AcquireOnly { .. }
        | LeaseAction::Atimes { .. }
        | LeaseAction::Pace { .. } => 0,
    };
    if count > LEASES_PER_MESSAGE {
        return Err(Refused(
            Refusal::TooMuch,
            format!("a request for {count} leases exceeds the limit of {LEASES_PER_MESSAGE}"),
        ));
    }
    Ok(())
}

/// The subject of a query.
enum About {
    /// What is in a volume.
    Volume(VolumeId),
    /// What a mount has to find.
    Mounting,
    /// Where fragments are, and which of them can go.
    Disks,
    /// What both need.
    Both,
    /// Everything.
    All,
    /// What only the leader reads, in this process.
    Driver,
}

fn about(query: &Query) -> About {
    match query {
        Query::Lookup { volume, .. }
        | Query::GetAttr { volume, .. }
        | Query::Parent { volume, .. }
        | Query::ReadDir { volume, .. }
        | Query::LookupMany { volume, .. }
        | Query::ReadLink { volume, .. }
        | Query::GetXattr { volume, .. }
        | Query::ListXattr { volume, .. }
        | Query::Map { volume, .. }
        | Query::Quotas { volume, .. }
        | Query::QuotasOf { volume, .. }
        | Query::Path { volume, .. }
        | Query::PathEnd { volume, .. }
        | Query::Pinned { volume, .. }
        | Query::TestLock { volume, .. }
        | Query::Locks { volume, .. }
        | Query::LockRows { volume, .. }
        | Query::Scattered { volume, .. } => About::Volume(*volume),
        // A mount that has its volume alone runs its commands over these.
        Query::Rows { from, to, .. } if is_of_disks(from, to) => About::Both,
        Query::Rows { from, to, .. } => volume_of_range(from, to).map_or(About::All, About::Volume),
        Query::RowsAt { keys } => {
            let others = keys.iter().filter(|key| !is_of_disks(key, key));
            let mut volumes = others.map(|key| volume_of_range(key, key));
            match volumes.next() {
                None => About::Both,
                Some(Some(first)) if volumes.all(|volume| volume == Some(first)) => About::Volume(first),
                Some(_) => About::All,
            }
        }
        Query::VolumeByName { .. }
        | Query::Volume { .. }
        | Query::Sessions { .. }
        | Query::NextSession { .. } => About::Mounting,
        Query::Volumes
        | Query::VolumesAfter { .. }
        | Query::DeadExtents { .. }
        | Query::Garbage { .. }
        | Query::ExtentRows { .. } => About::Disks,
        Query::Groups | Query::Disks | Query::Time => About::Both,
        Query::Placement(_) | Query::Snapshots(_) => About::Driver,
    }
}

/// Whether a query finds or describes a volume, which a client may do before it has a session.
pub(super) fn is_lookup(query: &Query) -> bool {
    matches!(about(query), About::Mounting)
}

/// What `caller` needs for a query.
pub(super) fn of_query(caller: &Caller, query: &Query) -> Result<Right, Refused> {
    if caller.role == Role::Leader {
        return Ok(Right::Granted);
    }
    query.check_size().map_err(|error| Refused(Refusal::TooMuch, error.to_string()))?;
    match (about(query), caller.role) {
        (_, Role::Replicator) => replicator::of_query(caller, query),
        (About::Driver, _) => {
            Err(Refused(Refusal::NotAllowed, "only the metadata service itself may send this query".into()))
        }
        // Retired master keys would unwrap them.
        (About::Volume(volume), Role::Client) if namespace::reads_earlier_keys(query, volume) => {
            Err(Refused(Refusal::NotAllowed, "a node may not read the earlier keys of a volume".into()))
        }
        // A fenced node may have no session of the volume.
        (_, Role::Client) if namespace::node_of_fence_query(query) == Some(caller.node) => Ok(Right::Granted),
        (_, Role::Operator)
        | (About::Both, _)
        | (About::Mounting, Role::Client)
        | (About::Disks, Role::Agent) => Ok(Right::Granted),
        (About::Volume(volume), Role::Client) => Ok(Right::OfVolume(volume)),
        (_, role) => Err(Refused(Refusal::NotAllowed, format!("role {role:?} may not send this query"))),
    }
}
