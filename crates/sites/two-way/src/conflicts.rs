//! Answers administrators' requests about conflicts, on the leader.

use meta_client::MetaService;
use namespace::VolumeInfo;
use status::admin::AdminAnswer;
use status::conflict::{
    ConflictAction, ConflictCursor, ConflictPage, ConflictReport, ConflictRequest, ConflictSide,
};
use types::printable;

use crate::algorithm::conflicts::{self, Conflict, Keep};
use crate::algorithm::{CONFLICTS_DIRECTORY, Error, LOSER, Party, control};
use crate::control::OnLeader;

/// The most conflicts in an answer.
const PAGE: u16 = 64;

/// Carries out a request. `volumes` are all of the cluster, and the service must be the one that recalls leases.
#[border::boxed]
pub async fn handle(
    service: &dyn MetaService,
    volumes: Vec<VolumeInfo>,
    by: &str,
    request: ConflictRequest,
) -> AdminAnswer {
    match carry_out(service, volumes, by, request).await {
        Ok(page) => AdminAnswer::Conflicts(page),
        Err(Error::Rejected(errno)) => {
            AdminAnswer::later(format!("the files have just changed ({errno}); try again"))
        }
        Err(Error::Unavailable(why)) => AdminAnswer::later(why),
        Err(error) => AdminAnswer::refused(error.to_string()),
    }
}

async fn carry_out(
    service: &dyn MetaService,
    mut volumes: Vec<VolumeInfo>,
    by: &str,
    request: ConflictRequest,
) -> Result<ConflictPage, Error> {
    volumes.sort_by_key(|volume| volume.id);
    if let Some(name) = &request.volume {
        volumes.retain(|volume| volume.name == name.as_bytes());
        let volume =
            volumes.first().ok_or_else(|| Error::Refused(format!("volume {name} does not exist")))?;
        control::summary(&OnLeader(service, volume.id)).await?;
    }
    let (volume, conflict) = match request.action {
        ConflictAction::List { cursor } => return list(service, &volumes, cursor.unwrap_or_default()).await,
        ConflictAction::Show { id } | ConflictAction::Resolve { id, .. } => {
            find(service, &volumes, id).await?
        }
    };
    if let ConflictAction::Resolve { id, keep_loser, delete_tree } = request.action {
        let keep = if keep_loser { Keep::Loser } else { Keep::Winner };
        let metadata = OnLeader(service, volume.id);
        match delete_tree {
            true => conflicts::resolve_deleting_tree(&metadata, id, keep).await?,
            false => conflicts::resolve(&metadata, id, keep).await?,
        };
        tracing::info!(volume = printable(&volume.name), id, ?keep, by, "resolved a conflict");
    }
    Ok(ConflictPage { conflicts: vec![report(volume, &conflict)], next: None })
}

async fn list(
    service: &dyn MetaService,
    volumes: &[VolumeInfo],
    (first, after): ConflictCursor,
) -> Result<ConflictPage, Error> {
    for volume in volumes.iter().filter(|volume| volume.id.0 >= first) {
        let id = volume.id.0;
        let (found, next) =
            match conflicts::list(&OnLeader(service, volume.id), if id == first { after } else { 0 }, PAGE)
                .await
            {
                Err(Error::NotReplicated) => continue,
                listed => listed?,
            };
        let conflicts = found.iter().map(|conflict| report(volume, conflict)).collect();
        return Ok(ConflictPage { conflicts, next: Some(next.map_or((id + 1, 0), |after| (id, after))) });
    }
    Ok(ConflictPage::default())
}

async fn find<'a>(
    service: &dyn MetaService,
    volumes: &'a [VolumeInfo],
    id: u64,
) -> Result<(&'a VolumeInfo, Conflict), Error> {
    let mut found = None;
    for volume in volumes {
        match conflicts::show(&OnLeader(service, volume.id), id).await {
            Err(Error::NotReplicated | Error::NoConflict(_)) => {}
            Ok(_) if found.is_some() => {
                return Err(Error::Refused(format!(
                    "several volumes have a conflict {id}; select one with --volume"
                )));
            }
            conflict => found = Some((volume, conflict?)),
        }
    }
    found.ok_or(Error::NoConflict(id))
}

fn report(volume: &VolumeInfo, Conflict { id, report, loser, beside, .. }: &Conflict) -> ConflictReport {
    let side = |party: &Party| ConflictSide {
        site: printable(&party.site),
        time: party.time.unix_secs(),
        change: party.change.to_string(),
        path: printable(&party.path),
    };
    ConflictReport {
        volume: printable(&volume.name),
        id: *id,
        kind: report.rule.name().into(),
        explanation: report.rule.explanation().into(),
        winner: side(&report.winner),
        loser: side(&report.loser),
        kept: loser
            .map(|_| format!("/{CONFLICTS_DIRECTORY}/{id}/{LOSER}"))
            .or(beside.as_deref().map(printable)),
    }
}
