//! A volume beside the workload's own is deleted while that runs, step by step, and wholly after a cut.

use meta_raft::{Partition, SimRows, SimView};
use namespace::{
    Answer, Command, Commit, Content, Envelope, ExtentRow, NewKind, Query, Reply, Segment, SessionInfo,
    SlotRef,
};
use types::{Dseq, ExtentId, GroupId, Ino, LayoutId, VolumeId};

use super::{CRED, Random, call, content};

/// The volume: the second one that is made.
const VOLUME: VolumeId = VolumeId(2);

/// The node that had it open.
const NODE: u64 = 2;

/// Files in it, each with an extent of its own.
const FILES: u64 = 5;

/// The volume's rows begin so.
const PREFIX: [u8; 5] = [1, 0, 0, 0, VOLUME.0 as u8];

async fn free(partition: &Partition<SimRows>, command: Command) -> Result<Reply, String> {
    call(partition, Envelope { slot: None, command }).await
}

/// Makes the volume, with files, and closes it.
pub(super) async fn prepare(partition: &Partition<SimRows>) -> Result<(), String> {
    free(partition, Command::AddDisk { disk: [1; 16], bytes: 1 << 30 }).await?;
    free(partition, Command::AddGroup { disks: vec![[1; 16]] }).await?;
    let name = b"deleted".to_vec();
    let make = Command::CreateVolume { name, limit: 1 << 30, hash_key: [4; 16], mode: 0o755, cred: CRED };
    let made = free(partition, make).await?;
    if made != Reply::Volume(VOLUME) {
        return Err(format!("a volume was made as {made:?}"));
    }
    free(partition, Command::RegisterNode { node: NODE, incarnation: 1 }).await?;
    let open = Command::OpenSession { volume: VOLUME, node: NODE, incarnation: 1 };
    let Reply::Session(session) = free(partition, open).await? else { return Err("no session".into()) };
    for n in 1..=FILES {
        file(partition, &session, n).await?;
    }
    free(partition, Command::CloseSession { volume: VOLUME, session: session.session }).await.map(drop)
}

async fn file(partition: &Partition<SimRows>, session: &SessionInfo, n: u64) -> Result<(), String> {
    let SessionInfo { volume, session, epoch, .. } = *session;
    let run = |seq, command| {
        let slot = SlotRef { volume, session, epoch, slot: n as u8, seq };
        call(partition, Envelope { slot: Some(slot), command })
    };
    let (parent, name, kind) = (Ino(1), n.to_string().into_bytes(), NewKind::File);
    let create = Command::Create { parent, name, kind, mode: 0o644, umask: 0, cred: CRED };
    let Reply::Attr(attr) = run(1, create).await? else { return Err("no file".into()) };
    let ino = attr.ino;
    let Reply::Granted(grant) = run(2, Command::GrantWrite { ino }).await? else {
        return Err("no grant".into());
    };
    let id = ExtentId { volume, session, counter: n };
    let (group, layout, len) = (GroupId(1), LayoutId(0), 8192);
    let extent = ExtentRow {
        id,
        group,
        layout,
        codec: types::Codec::PLAIN,
        plain_len: len,
        stored_len: len,
        content_crc: 0,
        blob: None,
        packed: None,
    };
    let segment = Segment { start: 0, len, extent: id, offset: 0 };
    let content = Content::Segments { extents: vec![extent], segments: vec![segment] };
    let size = u64::from(len);
    let commit = Commit { ino, grant, applied: Dseq(1), content, size, mtime: None, kill_priv: false };
    match run(3, Command::Commit(commit)).await? {
        Reply::Attr(_) => Ok(()),
        other => Err(format!("data was not committed: {other:?}")),
    }
}

fn dead(rows: &SimView) -> Result<Vec<ExtentId>, String> {
    match namespace::query(rows, &Query::DeadExtents { volume: VOLUME, max: 2 }) {
        Ok(Answer::Extents(extents)) => Ok(extents.into_iter().map(|extent| extent.id).collect()),
        other => Err(format!("dead extents are {other:?}")),
    }
}

/// One step on the way, from the deletion on.
pub(super) async fn step(partition: &Partition<SimRows>, random: &mut Random) -> Result<Reply, String> {
    let command = match random.below(4) {
        0 => Command::DeleteVolume { volume: VOLUME },
        1 => Command::DropExtents { ids: dead(&partition.view())? },
        _ => Command::Reclaim { volume: VOLUME, steps: 1 + random.below(9) as u32 },
    };
    free(partition, command).await
}

/// Deletes what there is of the volume, as after a restart of everything: nothing may be left of it.
pub(super) async fn finish(partition: &Partition<SimRows>, random: &mut Random) -> Result<(), String> {
    free(partition, Command::RegisterNode { node: NODE, incarnation: 2 }).await?;
    let mut steps = 0;
    while !matches!(
        free(partition, Command::DeleteVolume { volume: VOLUME }).await?,
        // It had not been made yet.
        Reply::Gone | Reply::Failed(types::Errno::ENOENT)
    ) {
        step(partition, random).await?;
        steps += 1;
        if steps > 1_000 {
            return Err("the deletion of a volume does not come to an end".into());
        }
    }
    let left = content(&partition.view()).into_iter().filter(|(key, _)| key.starts_with(&PREFIX)).count();
    if left == 0 { Ok(()) } else { Err(format!("{left} rows are left of a deleted volume")) }
}
