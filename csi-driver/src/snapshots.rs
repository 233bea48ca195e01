//! The snapshot calls of the Controller service. All functions block.

use tonic::{Code, Status};
use uuid::Uuid;
use volume_api::{Answer, Request, Snapshot};

use crate::controller::{page_size, signed, volume_name};
use crate::engine::{Engine, PATIENCE, unexpected};
use crate::handle::{Handle, SnapshotHandle};
use crate::parameters;
use crate::proto::csi::list_snapshots_response::Entry;
use crate::proto::csi::{
    self, CreateSnapshotRequest, ListSnapshotsRequest, ListSnapshotsResponse, Timestamp,
};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// CreateSnapshot.
pub fn create(engine: &Engine, request: &CreateSnapshotRequest) -> Result<csi::Snapshot, Status> {
    parameters::check_names(&request.parameters, "VolumeSnapshotClass", &[])?;
    let (cluster, taken) = take(engine, &request.name, std::slice::from_ref(&request.source_volume_id))?;
    Ok(csi_snapshot(cluster, &taken[0]))
}

/// Takes a snapshot of each volume at the same instant. Returns the cluster's ID and at least one snapshot.
pub fn take(engine: &Engine, name: &str, volume_ids: &[String]) -> Result<(Uuid, Vec<Snapshot>), Status> {
    if name.is_empty() {
        return Err(Status::invalid_argument("name is required"));
    }
    let handles = volume_ids.iter().map(|id| Handle::parse(id)).collect::<Result<Vec<_>, _>>()?;
    let first = *handles.first().ok_or_else(|| Status::invalid_argument("source_volume_ids is required"))?;
    engine.check_cluster(first)?;
    if let Some(other) = handles.iter().find(|handle| handle.cluster != first.cluster) {
        engine.check_cluster(*other)?;
    }
    let mut volumes: Vec<u32> = handles.iter().map(|handle| handle.volume).collect();
    volumes.sort_unstable();
    let taken = ask(engine, &Request::TakeSnapshot { name: snapshot_name(name), volumes })?;
    if taken.len() != handles.len() {
        return Err(Status::aborted(format!("snapshot {name} is being deleted; try again")));
    }
    Ok((first.cluster, taken))
}

/// Snapshots are named like volumes, but the prefix `auto-` is reserved for scheduled snapshots.
fn snapshot_name(asked: &str) -> String {
    if asked.starts_with("auto-") { volume_name(&format!("csi-{asked}")) } else { volume_name(asked) }
}

/// DeleteSnapshot. Succeeds if the snapshot does not exist.
pub fn delete(engine: &Engine, id: &str) -> Result<(), Status> {
    let handle = match SnapshotHandle::parse(id) {
        Err(refused) if refused.code() == Code::NotFound => return Ok(()),
        handle => handle?,
    };
    check_cluster(engine, id, handle.of.cluster)?;
    let request = Request::DeleteSnapshot { volume: handle.of.volume, number: handle.number };
    engine.ask(&request, PATIENCE).map(drop)
}

/// FAILED_PRECONDITION if the snapshot or group `id` belongs to another cluster.
pub fn check_cluster(engine: &Engine, id: &str, of: Uuid) -> Result<(), Status> {
    match engine.cluster()? {
        cluster if cluster == of => Ok(()),
        cluster => Err(Status::failed_precondition(format!(
            "snapshot {id} belongs to another cluster (this is {cluster}); if that cluster no longer exists, set \
             deletionPolicy: Retain in the snapshot's content object, and delete it"
        ))),
    }
}

/// The snapshot with this handle. The caller has checked its cluster.
pub fn find(engine: &Engine, handle: SnapshotHandle) -> Result<Option<Snapshot>, Status> {
    let listed = ask(engine, &Request::snapshot(handle.of.volume, handle.number))?;
    Ok(listed.into_iter().find(|snapshot| snapshot.number == handle.number))
}

/// The error for a snapshot that does not exist.
pub fn missing(handle: SnapshotHandle) -> Status {
    Status::not_found(format!("snapshot {handle} does not exist; it may have been deleted"))
}

/// ListSnapshots. A filter that names nothing in this cluster gives an empty list.
pub fn list(engine: &Engine, request: &ListSnapshotsRequest) -> Result<ListSnapshotsResponse, Status> {
    let (most, after) = (page_size(request.max_entries)?, position(&request.starting_token)?);
    let cluster = engine.cluster()?;
    let volume = match (request.source_volume_id.as_str(), Handle::parse(&request.source_volume_id)) {
        ("", _) => None,
        (_, Ok(handle)) if handle.cluster == cluster => Some(handle.volume),
        _ => return Ok(ListSnapshotsResponse::default()),
    };
    let is_listed = |of: Handle| of.cluster == cluster && volume.is_none_or(|volume| volume == of.volume);
    let mut found = match (request.snapshot_id.as_str(), SnapshotHandle::parse(&request.snapshot_id)) {
        // One more than asked for shows whether there is a next page.
        ("", _) => pages(engine, volume, None, after, most + 1)?,
        (_, Ok(handle)) if is_listed(handle.of) => find(engine, handle)?.into_iter().collect(),
        _ => Vec::new(),
    };
    let is_more = found.len() > most;
    found.truncate(most);
    let next_token = found.last().filter(|_| is_more).map(|last| format!("{}.{}", last.volume, last.number));
    let entries = found.iter().map(|one| Entry { snapshot: Some(csi_snapshot(cluster, one)) }).collect();
    Ok(ListSnapshotsResponse { entries, next_token: next_token.unwrap_or_default() })
}

/// Lists snapshots until there are no more, or `enough`.
pub fn pages(
    engine: &Engine,
    volume: Option<u32>,
    name: Option<&str>,
    mut after: (u32, u64),
    enough: usize,
) -> Result<Vec<Snapshot>, Status> {
    let mut found = Vec::new();
    while found.len() < enough {
        let request = Request::Snapshots { volume, name: name.map(str::to_owned), after, most: u32::MAX };
        let page = ask(engine, &request)?;
        let Some(last) = page.last() else { break };
        after = (last.volume, last.number);
        found.extend(page);
    }
    Ok(found)
}

/// The volume and the number after which a listing continues.
fn position(token: &str) -> Result<(u32, u64), Status> {
    if token.is_empty() {
        return Ok((0, 0));
    }
    let parsed =
        token.split_once('.').and_then(|(volume, number)| volume.parse().ok().zip(number.parse().ok()));
    parsed.ok_or_else(|| {
        Status::aborted(format!("invalid starting_token {token:?}; restart the listing without a token"))
    })
}

fn ask(engine: &Engine, request: &Request) -> Result<Vec<Snapshot>, Status> {
    match engine.ask(request, PATIENCE)? {
        Answer::Snapshots { snapshots } => Ok(snapshots),
        other => Err(unexpected(&other)),
    }
}

/// A snapshot as CSI describes it. It names no group, because the member of a group can be deleted alone.
pub fn csi_snapshot(cluster: Uuid, snapshot: &Snapshot) -> csi::Snapshot {
    let of = Handle { cluster, volume: snapshot.volume };
    csi::Snapshot {
        size_bytes: signed(snapshot.bytes),
        snapshot_id: SnapshotHandle { of, number: snapshot.number }.to_string(),
        source_volume_id: of.to_string(),
        creation_time: Some(Timestamp {
            seconds: snapshot.created.div_euclid(NANOS_PER_SECOND),
            nanos: snapshot.created.rem_euclid(NANOS_PER_SECOND) as i32,
        }),
        ready_to_use: true,
        group_snapshot_id: String::new(),
    }
}
