//! Deleted volumes: `holdfast volume delete`, `undelete`, `purge` and `list --deleted`.

use anyhow::{Context, bail, ensure};
use status::volume::{EarlyPurge, VolumeChange, VolumeReport, VolumeRequest};
use types::ByteSize;

use super::{ask_list, change, find, list, or_available, snapshots};
use crate::args::VolumeTarget;
use crate::confirm::Question;
use crate::output::print_line;
use crate::server::Server;
use crate::table::Table;
use crate::text::{count, span, time};

pub(super) async fn delete(server: &Server, target: &VolumeTarget, yes: bool) -> anyhow::Result<()> {
    let name = &server.volume(&target.name).await?;
    let Some(volume) = find(server, name).await?.filter(|_| !name.contains('~')) else {
        bail!("volume {name} does not exist; {} shows the volumes", server.command("volume list"));
    };
    ensure!(
        !volume.unread,
        "cannot delete volume {name} while its metadata partition cannot be read; see {}",
        server.command("metadata partitions")
    );
    if !yes {
        ensure!(
            volume.mounted_on.is_empty(),
            "cannot delete volume {name} while it is mounted on {}; unmount it first, or use `holdfast session evict` if that \
             node is gone",
            volume.mounted_on.join(", ")
        );
    }
    question(&volume, name, volume.trash_retention_seconds == 0).ask(yes)?;
    change(server, target, VolumeChange::Delete { id: volume.id, purge: false }).await?;
    let deleted = match find(server, &format!("{name}~{}", volume.id)).await {
        // As after a purge.
        Err(_) if volume.trash_retention_seconds == 0 => None,
        found => found?,
    };
    match deleted.as_ref().and_then(|deleted| Some((deleted.trash_seconds_left?, deleted.early_purge))) {
        Some((left, early_purge)) => print_line(format_args!(
            "{name}: moved to the trash {}; {} recovers it{}",
            stay(left, early_purge),
            server.command(&format!("volume undelete {name}")),
            if early_purge.is_some() { " until then" } else { "" }
        )),
        None => print_gone(&volume.name, deleted.as_ref()),
    }
}

/// How long a volume stays in the trash, in words.
fn stay(seconds: u64, early_purge: Option<EarlyPurge>) -> String {
    match early_purge {
        None => format!("for {}", span(seconds)),
        Some(EarlyPurge::WhenNeeded) => {
            format!("for {}, or until writes need its space (the disks are short of space)", span(seconds))
        }
        Some(EarlyPurge::Imminent) => "until it is purged, at any moment (the disks are full)".to_owned(),
    }
}

pub(super) async fn undelete(
    server: &Server,
    target: &VolumeTarget,
    new_name: Option<&str>,
) -> anyhow::Result<()> {
    // The server needs every partition for the new name, and says so.
    let (volume, _) = find_in_trash(server, &target.name).await?;
    let name = new_name.unwrap_or(former_name(&volume)).to_owned();
    let target = VolumeTarget { name, bypass_kubernetes: target.bypass_kubernetes };
    change(server, &target, VolumeChange::Undelete { id: volume.id }).await?;
    print_line(format_args!("{}: recovered", target.name))
}

pub(super) async fn purge(server: &Server, target: &VolumeTarget, yes: bool) -> anyhow::Result<()> {
    let (volume, searched) = find_in_trash(server, &target.name).await?;
    searched.with_context(|| {
        let purge = server.command(&format!("volume purge {}", volume.name));
        format!(
            "cannot tell whether only one deleted volume was called {}; if you mean this one, run {purge}",
            target.name
        )
    })?;
    question(&volume, &target.name, true).ask(yes)?;
    // No claim and no resource refers to a volume in the trash.
    let target = VolumeTarget { name: volume.name.clone(), bypass_kubernetes: true };
    change(server, &target, VolumeChange::Delete { id: volume.id, purge: true }).await?;
    // That nothing is left is known only if every metadata partition answers, but the purge has succeeded all the same.
    let rest = find(server, &volume.name).await.unwrap_or_default();
    print_gone(&volume.name, rest.as_ref())
}

/// `rest` is what remains of the volume. The snapshots of its backup plans have gone with it.
fn print_gone(name: &str, rest: Option<&VolumeReport>) -> anyhow::Result<()> {
    let kept = match rest.map_or(0, |rest| rest.snapshots) {
        0 => String::new(),
        number => format!(", except for the data of its {}", count(number, "snapshot")),
    };
    print_line(format_args!("{name}: deleted; its space is being freed in the background{kept}"))
}

fn former_name(volume: &VolumeReport) -> &str {
    volume.name.split_once('~').map_or(&volume.name, |(name, _)| name)
}

/// The deleted volume with this name, and an error if only a part of the trash could be searched.
async fn find_in_trash(server: &Server, name: &str) -> anyhow::Result<(VolumeReport, anyhow::Result<()>)> {
    // A full name needs only its own metadata partition.
    let (mut found, searched) = if name.contains('~') {
        (Vec::from_iter(find(server, name).await?), Ok(()))
    } else {
        let available = ask_list(server, VolumeRequest::ListAvailableDeleted);
        or_available(list(server, true).await, true, available).await?
    };
    let claims = super::claims::former(server).await?;
    let was_claimed = |volume: &VolumeReport| claims.get(&volume.id).is_some_and(|claim| claim == name);
    found.retain(|volume| {
        volume.deleted_at.is_some()
            && (volume.name == name || former_name(volume) == name || was_claimed(volume))
    });
    let names: Vec<&str> = found.iter().map(|volume| volume.name.as_str()).collect();
    ensure!(
        names.len() <= 1,
        "several volumes in the trash were called {name}; choose one of {}",
        names.join(", ")
    );
    let Some(volume) = found.pop() else {
        searched?;
        bail!("volume {name} is not in the trash; {} shows what is", server.command("volume list --deleted"));
    };
    Ok((volume, searched))
}

/// The question before a deletion. The user must type the name unless the trash keeps the volume.
fn question(volume: &VolumeReport, name: &str, is_final: bool) -> Question {
    let outlook = match is_final {
        true => "This cannot be undone.".to_owned(),
        false => {
            format!("It moves to the trash {}.", stay(volume.trash_retention_seconds, volume.early_purge))
        }
    };
    Question::new(format!(
        "Delete volume {name} and all its files ({})? {outlook}",
        ByteSize(volume.used_bytes)
    ))
    .naming(name, is_final || matches!(volume.early_purge, Some(EarlyPurge::Imminent)))
    .required(&format!("delete volume {name} and all its files"))
}

pub(super) fn table(volumes: &[VolumeReport]) -> Table {
    let mut table = Table::new(&["VOLUME", "ID", "USED", "SNAPSHOTS", "DELETED", "STATE"]);
    for volume in volumes {
        let state = match (volume.trash_seconds_left, volume.snapshots) {
            (Some(left), _) => format!("in the trash {}", stay(left, volume.early_purge)),
            (None, 1..) => "gone, except for its snapshots".to_owned(),
            (None, 0) => "gone, except for data that clones use".to_owned(),
        };
        table.row([
            volume.name.clone(),
            volume.id.to_string(),
            ByteSize(volume.used_bytes).to_string(),
            snapshots(volume),
            volume.deleted_at.map_or("-".to_owned(), time),
            state,
        ]);
    }
    table
}
