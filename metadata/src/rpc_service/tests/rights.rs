//! Every command and every query, for every role.

use std::collections::BTreeSet;

use meta_client::protocol::Refusal::{self, NotAllowed, NotYours};
use namespace::backup_plans::{self, PlanChange, PlanId, PlanQuery};
use namespace::replication::{Action, ReplicationChange};
use namespace::{
    Command, Commit, Content, DecodeError, Envelope, Expected, FallocateMode, Intent, Journaled, LeafCommand,
    Lock, LockKind, LockOwner, LockRange, NewKind, Query, RenameMode, SetAttr, SlotRef, XattrMode,
};
use types::{Dseq, Epoch, ExtentId, Grant, GroupId, Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use super::super::rights::{Refused, Right, of_command, of_query};
use super::{CRED, Caller, Role};

pub(super) const VOLUME: VolumeId = VolumeId(1);
pub(super) const SESSION: SessionId = SessionId(2);
const OWNER: LockOwner = LockOwner { kind: LockKind::Record, id: 4 };
/// The node of all callers; commands that name one name this.
pub(super) const NODE: u64 = 3;

/// What a client, an agent and an operator may do.
type Told = [Result<Right, Refusal>; 3];

const NONE: Result<Right, Refusal> = Err(NotAllowed);
const YES: Result<Right, Refusal> = Ok(Right::Granted);
const IF_ITS_SESSION: Result<Right, Refusal> = Ok(Right::OfSession(VOLUME, SESSION));
const IF_ITS_VOLUME: Result<Right, Refusal> = Ok(Right::OfVolume(VOLUME));

const OPERATOR: Told = [NONE, NONE, YES];
const AGENT: Told = [NONE, YES, YES];
const ALL: Told = [YES, YES, YES];
const NODES: Told = [YES, NONE, YES];
const NO_ROLE: Told = [NONE, NONE, NONE];
const CONTENT: Told = [IF_ITS_VOLUME, NONE, YES];

/// Commands that have no slot.
pub(super) fn without_slot() -> Vec<(Command, Told)> {
    let (volume, session, disk, group) = (VOLUME, SESSION, [1; 16], GroupId(1));
    vec![
        (Command::RegisterNode { node: NODE, incarnation: 1 }, NODES),
        (Command::OpenNumbered { volume, node: NODE, incarnation: 1, session, nonce: 1 }, NODES),
        (Command::OpenAdopting { volume, node: NODE, incarnation: 1, session, nonce: 1 }, NODES),
        (Command::OpenShared { volume, node: NODE, incarnation: 1, session, nonce: 1 }, NODES),
        (Command::JoinShared { volume, node: NODE, incarnation: 1, session, nonce: 1 }, NODES),
        (Command::Reopen { volume, session, epoch: Epoch(1), nonce: 1 }, [IF_ITS_SESSION, NONE, YES]),
        (Command::ReopenBeside { volume, session, epoch: Epoch(1), nonce: 1 }, [IF_ITS_SESSION, NONE, YES]),
        (Command::FenceSession { volume, session }, [IF_ITS_SESSION, NONE, YES]),
        (Command::OpenSession { volume, node: NODE, incarnation: 1 }, NO_ROLE),
        (Command::Placement(namespace::PlacementChange::RaiseLevel { level: 1 }), NO_ROLE),
        (
            Command::RecordScope {
                volume,
                session,
                highest: namespace::Lease::Read,
                scope: Default::default(),
            },
            NO_ROLE,
        ),
        (Command::RecordLeases { volume, session, highest: namespace::Lease::Read }, NO_ROLE),
        (Command::Snapshot(namespace::SnapshotChange::Flatten(volume)), NO_ROLE),
        (Command::Restored { epoch: Epoch(1), sessions: vec![], keep_until: Nanos(0) }, NO_ROLE),
        (Command::CloseSession { volume, session }, [IF_ITS_SESSION, NONE, YES]),
        (Command::Settle { volume, session, settled: 1 }, [IF_ITS_SESSION, NONE, YES]),
        (
            Command::Policy(volume, session, namespace::PolicyChange::Index(vec![])),
            [IF_ITS_SESSION, NONE, YES],
        ),
        (Command::AddDisk { disk, bytes: 1 }, OPERATOR),
        (Command::AddGroup { disks: vec![disk] }, OPERATOR),
        (Command::DiskAbsent { disk }, OPERATOR),
        (Command::DiskBack { disk }, OPERATOR),
        (Command::SlotFilled { group, disk, epoch: Epoch(1) }, OPERATOR),
        (Command::ReplaceSlot { group, old: disk, new: [2; 16] }, OPERATOR),
        (Command::RetireDisk { disk }, OPERATOR),
        (Command::SlotAbsent { group, disk }, OPERATOR),
        (Command::TakeSlot { group, old: disk, new: [2; 16] }, OPERATOR),
        (super::volume("v"), OPERATOR),
        (
            Command::CreateWithOptions {
                options: VolumeOptions::with_copies(Some(2)),
                name: b"v".to_vec(),
                limit: 1,
                hash_key: [1; 16],
                mode: 0o755,
                cred: CRED,
            },
            OPERATOR,
        ),
        (Command::SetLimit { volume, limit: 1 }, OPERATOR),
        (Command::DeleteVolume { volume }, OPERATOR),
        (Command::Reclaim { volume, steps: 1 }, OPERATOR),
        (Command::DropExtents { ids: vec![] }, AGENT),
    ]
}

/// Commands of mounts.
pub(super) fn with_slot() -> Vec<Command> {
    let (ino, parent, name) = (Ino(9), Ino::ROOT, b"n".to_vec());
    let (mode, umask, cred) = (0o644, 0, CRED);
    let content = Content::Inline(vec![1]);
    let commit =
        Commit { ino, grant: Grant(1), applied: Dseq(1), content, size: 1, mtime: None, kill_priv: false };
    vec![
        Command::Create { parent, name: name.clone(), kind: NewKind::Fifo, mode, umask, cred },
        Command::CreateNameless { parent, mode, umask, cred },
        Command::Link { ino, parent, name: name.clone() },
        Command::Unlink { parent, name: name.clone(), pinned: false, cred },
        Command::Rmdir { parent, name: name.clone(), pinned: false, cred },
        Command::Rename {
            parent,
            name: name.clone(),
            new_parent: parent,
            new_name: name.clone(),
            mode: RenameMode::Replace,
            pinned: false,
            cred,
        },
        Command::Unpin { ino },
        Command::SetAttr { ino, set: SetAttr::default(), kill_priv: false, applied: None, cred },
        Command::SetXattr { ino, name: name.clone(), value: vec![], mode: XattrMode::Set, cred },
        Command::RemoveXattr { ino, name, cred },
        Command::GrantWrite { ino },
        Command::Replay(namespace::Replay { applied: Dseq(0), change: 1, commit: commit.clone() }),
        Command::Commit(commit),
        Command::Intent(Intent { ino, grant: Grant(1), writes: vec![], cipher: None }),
        Command::Fallocate { ino, mode: FallocateMode::Zero, offset: 0, len: 1, kill_priv: false },
        Command::CopyRange { from: ino, from_offset: 0, to: ino, to_offset: 9, len: 1, kill_priv: false },
        Command::Touch { ino, at: Nanos(1) },
        Command::TouchAll { reads: vec![] },
        Command::Journal { commands: vec![] },
        Command::SetQuota { dir: ino, bytes: Some(1), inodes: None },
        Command::RemoveQuota { dir: ino },
        Command::OwnerQuota(namespace::Owner::both(1, 1)[0], None),
        Command::CountQuota { steps: 1 },
        Command::Write { ino, at: None, len: 1, head: vec![1], extent: None, kill_priv: false },
        Command::UnpinAll { inos: vec![] },
        Command::Lock {
            ino,
            lock: Lock { owner: OWNER, handle: 1, pid: 1, range: LockRange::whole(true) },
            request: 0,
            waits: false,
        },
        Command::Unlock { ino, owner: OWNER, start: 0, last: 1 },
        Command::ForRequest { request: 1, command: LeafCommand(Box::new(Command::Unpin { ino })) },
        Command::ResumeFrom { fenced: SESSION, locks: vec![(ino, OWNER)] },
        Command::RestoreUnsent { fenced: SESSION, locks: Vec::new() },
        Command::ReserveInodes,
        Command::SetSessionKind(namespace::SessionKind::Locks),
        Command::Publish(namespace::Publish {
            ino,
            parent,
            name: b"a".to_vec(),
            expect: namespace::Expect::Absent,
            cred,
        }),
        Command::Rewrite { ino, from: vec![], extents: vec![], to: vec![] },
    ]
}

/// The command that only a replicator sends in a slot.
pub(super) fn merge() -> Command {
    Command::TwoWay(VOLUME, namespace::two_way::TwoWayChange::ReserveInodes(1))
}

pub(super) fn queries() -> Vec<(Query, Told)> {
    let (volume, ino, name, max) = (VOLUME, Ino(9), b"n".to_vec(), 1);
    let ids = vec![ExtentId { volume, session: SESSION, counter: 1 }];
    let key = namespace::inode_key(volume, ino);
    let (from, to) = namespace::siblings(&key);
    vec![
        (Query::Lookup { volume, parent: ino, name: name.clone() }, CONTENT),
        (Query::GetAttr { volume, ino }, CONTENT),
        (Query::Parent { volume, ino }, CONTENT),
        (Query::ReadDir { volume, ino, after: 2, max, attrs: true }, CONTENT),
        (Query::ReadLink { volume, ino }, CONTENT),
        (Query::GetXattr { volume, ino, name: name.clone() }, CONTENT),
        (Query::ListXattr { volume, ino }, CONTENT),
        (Query::Map { volume, ino, start: 0, end: 1, max }, CONTENT),
        (Query::Quotas { volume, after: ino, max }, CONTENT),
        (Query::QuotasOf { volume, ino }, CONTENT),
        (Query::LookupMany { volume, parent: ino, names: Vec::new(), xattr: Vec::new() }, CONTENT),
        (Query::Path { volume, ino }, CONTENT),
        (Query::PathEnd { volume, ino, max }, CONTENT),
        (Query::Pinned { volume, session: SESSION, after: ino, max }, CONTENT),
        (
            Query::TestLock { volume, ino, session: SESSION, owner: OWNER, range: LockRange::whole(true) },
            CONTENT,
        ),
        (Query::Locks { volume, after: ino, max }, CONTENT),
        (Query::LockRows { volume, ino }, CONTENT),
        (Query::Scattered { volume, ino, start: 0, look: max }, CONTENT),
        (Query::Rows { from, to, max }, CONTENT),
        (Query::RowsAt { keys: vec![key] }, CONTENT),
        (Query::VolumeByName { name }, NODES),
        (Query::Volume { volume }, NODES),
        (Query::Sessions { volume }, NODES),
        (Query::NextSession { volume }, NODES),
        (Query::Volumes, AGENT),
        (Query::VolumesAfter { after: volume, max }, AGENT),
        (Query::DeadExtents { volume, max }, AGENT),
        (Query::Garbage { ids: ids.clone() }, AGENT),
        (Query::ExtentRows { ids }, AGENT),
        (Query::Groups, ALL),
        (Query::Disks, ALL),
        (Query::Time, ALL),
        (Query::Snapshots(namespace::SnapshotQuery::Catalog(volume)), NO_ROLE),
        (Query::Placement(namespace::PlacementQuery::State), NO_ROLE),
    ]
}

fn callers() -> [Caller; 3] {
    [Role::Client, Role::Agent, Role::Operator].map(|role| Caller { role, node: NODE })
}

fn told(right: Result<Right, Refused>) -> Result<Right, Refusal> {
    right.map_err(|Refused(refusal, _)| refusal)
}

fn sent(command: &Command, with_slot: bool) -> Envelope {
    let slot = SlotRef { volume: VOLUME, session: SESSION, epoch: Epoch(1), slot: 0, seq: 1 };
    Envelope { slot: with_slot.then_some(slot), command: command.clone() }
}

#[test]
fn every_command_for_every_role() {
    let free = without_slot().into_iter().map(|(command, told)| (command, told, false));
    let slotted = with_slot().into_iter().map(|command| (command, [IF_ITS_SESSION, NONE, YES], true));
    let mut tags = BTreeSet::new();
    for (command, expected, has_slot) in free.chain(slotted).chain([(merge(), NO_ROLE, true)]) {
        let found = callers().map(|caller| told(of_command(&caller, &sent(&command, has_slot))));
        assert_eq!(found, expected, "{command:?}");
        let hidden = callers().map(|caller| told(of_command(&caller, &sent(&command, !has_slot))));
        assert_eq!(hidden, NO_ROLE, "a slot too many or too few: {command:?}");
        tags.insert(namespace::encode_envelope(&sent(&command, false))[2]);
    }
    for tag in 0..=u8::MAX {
        let unknown = |version| {
            let read = namespace::decode_envelope(&[version, 0, tag]);
            matches!(read, Err(DecodeError::Tag { what: "Command", .. }))
        };
        assert_eq!((1..=10).all(unknown), !tags.contains(&tag), "command {tag} has no row above");
    }
}

#[test]
fn every_query_for_every_role() {
    for (query, expected) in queries() {
        let found = callers().map(|caller| told(of_query(&caller, &query)));
        assert_eq!(found, expected, "{query:?}");
    }
    let tags: BTreeSet<u8> = queries().iter().map(|(query, _)| namespace::encode_query(query)[1]).collect();
    for tag in 0..=u8::MAX {
        let unknown = matches!(namespace::decode_query(&[1, tag]), Err(DecodeError::Tag { .. }));
        assert_eq!(unknown, !tags.contains(&tag), "query {tag} has no row above");
    }
}

#[test]
fn a_client_names_no_other_node_and_reads_no_rows_but_its_volumes() {
    let [client, _, operator] = callers();
    for command in [
        Command::RegisterNode { node: NODE + 1, incarnation: 1 },
        Command::OpenNumbered { volume: VOLUME, node: NODE + 1, incarnation: 1, session: SESSION, nonce: 1 },
        Command::OpenShared { volume: VOLUME, node: NODE + 1, incarnation: 1, session: SESSION, nonce: 1 },
    ] {
        assert_eq!(told(of_command(&client, &sent(&command, false))), Err(NotYours));
        assert_eq!(told(of_command(&operator, &sent(&command, false))), YES);
    }
    let [ours, other, cluster] =
        [VOLUME, VolumeId(2), VolumeId(0)].map(|volume| namespace::inode_key(volume, Ino(1)));
    let rows = |from: &[u8], to: &[u8]| Query::Rows { from: from.to_vec(), to: to.to_vec(), max: 1 };
    // A write needs the row of the placement group that has its data.
    let of_cluster = |kind: u8| [&[namespace::NAMESPACE_TABLE, 0, 0, 0, 0, kind][..], &[0, 0, 0, 1]].concat();
    let (group, name) = (of_cluster(b'g'), of_cluster(b'v'));
    assert_eq!(told(of_query(&client, &Query::RowsAt { keys: vec![group.clone()] })), YES);
    assert_eq!(told(of_query(&client, &rows(&group, &namespace::siblings(&group).1))), YES);
    let both = Query::RowsAt { keys: vec![ours.clone(), group.clone()] };
    assert_eq!(told(of_query(&client, &both)), Ok(Right::OfVolume(VOLUME)));
    for query in [
        rows(&group, &name),
        Query::RowsAt { keys: vec![name] },
        rows(&cluster, &ours),
        rows(&cluster, &namespace::siblings(&cluster).1),
        rows(&ours, &other),
        rows(&[], &ours),
        rows(&ours[..3], &ours),
        Query::RowsAt { keys: vec![cluster.clone()] },
        Query::RowsAt { keys: vec![ours.clone(), other.clone()] },
        Query::RowsAt { keys: vec![ours.clone(), cluster] },
        Query::RowsAt { keys: vec![vec![0, 1], ours] },
    ] {
        assert_eq!(told(of_query(&client, &query)), NONE, "{query:?}");
        assert_eq!(told(of_query(&operator, &query)), YES);
    }
}

#[test]
fn what_is_too_much_is_refused_for_every_role() {
    let item =
        Journaled { time: Nanos(1), expected: Expected::Success, command: Command::Unpin { ino: Ino(1) } };
    let journal = |count| Command::Journal { commands: vec![item.clone(); count] };
    let query = Query::DeadExtents { volume: VOLUME, max: u32::MAX };
    for caller in callers() {
        assert_eq!(told(of_command(&caller, &sent(&journal(513), true))), Err(Refusal::TooMuch));
        assert_eq!(told(of_query(&caller, &query)), Err(Refusal::TooMuch));
    }
    assert_eq!(told(of_command(&callers()[0], &sent(&journal(512), true))), IF_ITS_SESSION);
}

#[test]
fn a_replicator_reaches_only_replicated_volumes_and_changes_no_role() {
    let replicator = Caller { role: Role::Replicator, node: NODE };
    let may = |command: &Command, has_slot| told(of_command(&replicator, &sent(command, has_slot)));
    for (command, [of_client, ..]) in without_slot() {
        let expected = match command {
            Command::OpenShared { .. } | Command::JoinShared { .. } => Ok(Right::OfReplicated(VOLUME)),
            Command::OpenNumbered { .. } | Command::OpenAdopting { .. } | Command::Reopen { .. } => NONE,
            Command::ReopenBeside { .. } => NONE,
            _ => of_client,
        };
        assert_eq!(may(&command, false), expected, "{command:?}");
    }
    assert_eq!([may(&merge(), true), may(&merge(), false)], [IF_ITS_SESSION, NONE]);
    for command in with_slot() {
        let expected = if matches!(command, Command::UnpinAll { .. } | Command::Replay(_)) {
            IF_ITS_SESSION
        } else {
            NONE
        };
        assert_eq!(may(&command, true), expected, "{command:?}");
    }
    for (query, [of_client, ..]) in queries() {
        let expected = match query {
            Query::Path { .. } | Query::PathEnd { .. } => Ok(Right::OfExported(VOLUME)),
            _ if of_client == IF_ITS_VOLUME => Ok(Right::OfReplicated(VOLUME)),
            _ => of_client,
        };
        assert_eq!(told(of_query(&replicator, &query)), expected, "{query:?}");
    }
    for (action, expected) in [
        (Action::Advance, YES),
        (Action::Promote(Some(1)), NONE),
        (Action::Delete, NONE),
        (Action::Rename(vec![]), NONE),
    ] {
        let command = ReplicationChange { name: b"r".to_vec(), volumes: vec![VOLUME], action }.into();
        assert_eq!(may(&command, false), expected, "{command:?}");
    }
}

#[test]
fn only_a_replicator_takes_backups_and_it_changes_no_plan() {
    use backup_plans::Action;
    let plan = || PlanId { home: VOLUME, name: b"p".to_vec() };
    let callers =
        [Role::Replicator, Role::Client, Role::Agent, Role::Operator].map(|role| Caller { role, node: NODE });
    for (action, expected) in [
        (Action::Set(vec![VOLUME]), NONE),
        (Action::Reset, NONE),
        (Action::Delete, NONE),
        (Action::Snapshot { point: 1, is_flushed: true }, YES),
        (Action::Abandon(1), YES),
    ] {
        let envelope = sent(&PlanChange { plan: plan(), action }.into(), false);
        assert_eq!(callers.map(|caller| told(of_command(&caller, &envelope))), [expected, NONE, NONE, NONE]);
    }
    for (query, expected) in
        [(PlanQuery::State(plan()), YES), (PlanQuery::All, NONE), (PlanQuery::OfVolume(VOLUME), NONE)]
    {
        let query = Query::from(query);
        assert_eq!(callers.map(|caller| told(of_query(&caller, &query))), [expected, NONE, NONE, NONE]);
    }
    let extent = ExtentId { volume: VOLUME, session: SESSION, counter: 1 };
    for query in [namespace::row_of_key(VOLUME), namespace::row_of_extent(extent)] {
        assert_eq!(told(of_query(&callers[0], &query)), Ok(Right::OfExported(VOLUME)));
    }
}

#[test]
fn no_node_reads_or_changes_earlier_keys() {
    let from = [&[1][..], &VOLUME.0.to_be_bytes(), b"K"].concat();
    let range = Query::Rows { to: [&from[..], &[9]].concat(), from, max: 9 };
    let change = namespace::KeyChange::Delete(vec![1]);
    let delete = Command::Placement(namespace::PlacementChange::Keys { volume: VOLUME, change });
    for role in [Role::Client, Role::Agent, Role::Replicator] {
        let caller = Caller { role, node: NODE };
        assert_eq!(told(of_command(&caller, &sent(&delete, false))), NONE);
        for query in [&range, &namespace::lookup_keys(VOLUME).0] {
            assert_eq!(told(of_query(&caller, query)), NONE);
        }
    }
}
