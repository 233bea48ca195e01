//! The requests of the volume API that concern snapshots.

use meta_client::MetaService;
use types::VolumeId;
use volume_api::{Answer, ErrorCode, Refusal, Snapshot};

use super::catalog::Entry;
use super::{Done, taking, text};

/// Snapshots that one answer lists. It must fit in one packet.
const LISTED_MAX: u32 = namespace::GROUP_VOLUMES_MAX as u32;

/// CSI wants a name to be unique among the snapshots of all volumes.
pub(crate) async fn take(service: &dyn MetaService, name: &str, volumes: &[u32]) -> Done<Answer> {
    taking::check_chosen_name(name)?;
    let existing = find(service, None, Some(name)).await?;
    if existing.iter().any(|snapshot| !volumes.contains(&snapshot.volume)) {
        return Err(Refusal::new(
            ErrorCode::Exists,
            format!("a snapshot {name} of another volume already exists"),
        ));
    }
    let (mut entries, mut snapshots) = (Vec::new(), Vec::new());
    for volume in volumes {
        entries.push(Entry::by_id(service, VolumeId(*volume)).await?);
    }
    taking::take(service, name, &entries, None).await?;
    for volume in volumes {
        snapshots.extend(find(service, Some(*volume), Some(name)).await?);
    }
    snapshots.sort_by_key(|snapshot| snapshot.volume);
    Ok(Answer::Snapshots { snapshots })
}

pub(crate) async fn list(
    service: &dyn MetaService,
    volume: Option<u32>,
    name: Option<&str>,
    after: (u32, u64),
    most: u32,
) -> Done<Answer> {
    let later = find(service, volume, name)
        .await?
        .into_iter()
        .filter(|snapshot| (snapshot.volume, snapshot.number) > after);
    Ok(Answer::Snapshots { snapshots: later.take(most.clamp(1, LISTED_MAX) as usize).collect() })
}

async fn find(service: &dyn MetaService, volume: Option<u32>, name: Option<&str>) -> Done<Vec<Snapshot>> {
    let mut entries = match volume {
        Some(volume) => Entry::get(service, VolumeId(volume)).await?.into_iter().collect(),
        None => Entry::all(service).await?,
    };
    entries.sort_by_key(|entry| entry.volume.id);
    let mut found = Vec::new();
    for entry in &entries {
        let named =
            entry.snapshots().filter(|snapshot| name.is_none_or(|name| snapshot.name == name.as_bytes()));
        found.extend(named.map(|snapshot| Snapshot {
            volume: entry.volume.id.0,
            number: snapshot.number,
            name: text(&snapshot.name),
            created: snapshot.time.0,
            bytes: snapshot.size,
            is_flushed: snapshot.is_flushed,
        }));
    }
    Ok(found)
}

pub(crate) async fn roll_back(
    service: &dyn MetaService,
    volume: VolumeId,
    number: u64,
    saved_as: &str,
) -> Done<Answer> {
    let entry = Entry::by_id(service, volume).await?;
    if entry.snapshot_named(saved_as).is_err() {
        taking::roll_back(service, &entry, entry.snapshot_numbered(number)?, saved_as).await?;
    }
    match Entry::by_id(service, volume).await?.catalog.is_rolling_back {
        true => Err(Refusal::new(ErrorCode::Later, format!("volume {} is being rolled back", entry.name()))),
        false => Ok(Answer::Done),
    }
}
