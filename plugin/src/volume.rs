//! `holdfast volume`: lists, describes, creates, clones, changes, deletes and recovers volumes.

mod claims;
mod create;
mod deleted;
mod describe;
pub(crate) mod modify;

use std::process::ExitCode;

use anyhow::bail;
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::volume::{VolumeChange, VolumeReport, VolumeRequest};
use types::{ByteSize, Feature, NewSize};

use crate::args::{CloneSource, VolumeArgs, VolumeTarget, VolumeWhat};
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::measured;

/// Runs a subcommand of `volume`.
pub fn run(args: &VolumeArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match &args.what {
            VolumeWhat::List { deleted, json } => claims::print_list(&server, *deleted, *json).await,
            VolumeWhat::Describe { name, json } => describe::run(&server, name, *json).await,
            VolumeWhat::Create { target, size, options, partition, json } => {
                let ask = |request| server.ask(request);
                show(report(create::send(target, size.0, &options.values, *partition, ask).await?)?, *json)
            }
            VolumeWhat::Resize { target, size, json } => show(
                modify::modify(&server, target, Default::default(), Some(NewSize(size.0))).await?.0,
                *json,
            ),
            VolumeWhat::Clone { source, target, read_only, size, consistency, placement, json } => {
                let placement = placement.values.clone();
                if !placement.is_empty() {
                    require_placement(&server).await?;
                }
                let (CloneSource { volume: source, snapshot }, bytes) =
                    (source.clone(), size.map(|size| size.0));
                let consistency = consistency.map(|mode| mode.to_string());
                let clone = VolumeChange::Clone {
                    source,
                    snapshot,
                    bytes,
                    consistency,
                    read_only: *read_only,
                    placement,
                };
                show(report(change(&server, target, clone).await?)?, *json)
            }
            VolumeWhat::Flatten { target } => {
                match report(change(&server, target, VolumeChange::Flatten).await?)? {
                    VolumeReport { name, flattening: true, .. } => {
                        print_line(format_args!("{name}: flattening in the background"))
                    }
                    VolumeReport { name, .. } => print_line(format_args!("{name}: it reads no other volume")),
                }
            }
            VolumeWhat::Set { target, size, options, yes, wait, json } => {
                crate::policy::single_copy::confirm(&server, &target.name, None, &options.values, *yes)
                    .await?;
                let size = size.map(|size| NewSize(size.0));
                let modified = modify::modify(&server, target, options.values.clone(), size).await?;
                modify::show_settings(&server, modified, *wait, *json).await
            }
            VolumeWhat::Delete { target, yes } => deleted::delete(&server, target, *yes).await,
            VolumeWhat::Undelete { target, new_name } => {
                deleted::undelete(&server, target, new_name.as_deref()).await
            }
            VolumeWhat::Purge { target, yes } => deleted::purge(&server, target, *yes).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// The volumes that are in use, or the deleted ones.
pub(crate) async fn list(server: &Server, deleted: bool) -> anyhow::Result<Vec<VolumeReport>> {
    ask_list(server, if deleted { VolumeRequest::ListDeleted } else { VolumeRequest::List }).await
}

async fn ask_list(server: &Server, request: VolumeRequest) -> anyhow::Result<Vec<VolumeReport>> {
    match server.ask(AdminRequest::Volume(request)).await? {
        AdminAnswer::Volumes { volumes } => Ok(volumes),
        _ => bail!(UNEXPECTED),
    }
}

/// The volume with this name, which is `NAME~ID` if it is deleted.
pub(crate) async fn find(server: &Server, name: &str) -> anyhow::Result<Option<VolumeReport>> {
    let volumes = match server.ask(AdminRequest::Volume(VolumeRequest::Find { name: name.to_owned() })).await
    {
        Ok(AdminAnswer::Volumes { volumes }) => volumes,
        // An older release can only list all volumes. Any other error happens again.
        _ => list(server, name.contains('~')).await?,
    };
    Ok(volumes.into_iter().find(|volume| volume.name == name))
}

/// The name of the volume to which the user limits a list. It fails if the server knows that there is none.
pub(crate) async fn limit(server: &Server, name: Option<&str>) -> anyhow::Result<Option<String>> {
    let Some(name) = name else { return Ok(None) };
    let name = server.volume(name).await?;
    // A client lists its locks, but cannot look up volumes.
    if matches!(find(server, &name).await, Ok(None)) {
        bail!("volume {name} does not exist; {} shows the volumes", server.command("volume list"));
    }
    Ok(Some(name))
}

/// The entries of `full` and success. If that list has failed and `may_lack` is set, those of `available` and the failure instead.
/// The command returns it after printing them, so that no script takes them for everything.
pub(crate) async fn or_available<T>(
    full: anyhow::Result<Vec<T>>,
    may_lack: bool,
    available: impl Future<Output = anyhow::Result<Vec<T>>>,
) -> anyhow::Result<(Vec<T>, anyhow::Result<()>)> {
    match full {
        Ok(all) => Ok((all, Ok(()))),
        Err(error) if may_lack => match available.await {
            Ok(some) => Ok((some, Err(error.context("the list is incomplete")))),
            Err(_) => Err(error),
        },
        Err(error) => Err(error),
    }
}

/// The route of a list, limited to one volume if that is given. Release 0.3 returns the whole list all the same.
pub(crate) fn limited(route: &str, volume: Option<&str>) -> String {
    volume
        .map_or_else(|| route.to_owned(), |volume| format!("{route}?volume={}", admin_api::url_part(volume)))
}

/// Fails if the server would ignore the placement of a clone. Release 0.2 supports only feature level 1.
async fn require_placement(server: &Server) -> anyhow::Result<()> {
    let level = server.report().await?.metadata.map(|metadata| metadata.supported_level);
    anyhow::ensure!(
        level.is_none_or(|level| Feature::Locality.is_in(level)),
        "the server runs an older release, which has no placement options; finish the upgrade first"
    );
    Ok(())
}

async fn change(server: &Server, target: &VolumeTarget, change: VolumeChange) -> anyhow::Result<AdminAnswer> {
    let (name, bypass_kubernetes) = (target.name.clone(), target.bypass_kubernetes);
    server.ask(AdminRequest::Volume(VolumeRequest::Change { name, change, bypass_kubernetes })).await
}

fn report(answer: AdminAnswer) -> anyhow::Result<VolumeReport> {
    let AdminAnswer::Volume(volume) = answer else { bail!(UNEXPECTED) };
    Ok(volume)
}

fn show(volume: VolumeReport, json: bool) -> anyhow::Result<()> {
    if volume.limit_bytes < volume.size_bytes {
        note(format_args!(
            "a quota limits volume {} to {}; to use its full size, run `holdfast quota set MOUNT --bytes none`",
            volume.name,
            ByteSize(volume.limit_bytes)
        ));
    }
    if json { print_json(&volume) } else { print(table(&[volume])) }
}

/// The number of a volume's snapshots, and what they hold.
fn snapshots(volume: &VolumeReport) -> String {
    match (volume.snapshots, volume.held_bytes) {
        _ if volume.unread => "unknown".to_owned(),
        (count, _) if volume.held_pending => format!("{count}, not measured yet"),
        (0, 0) => "-".to_owned(),
        (count, 0) => count.to_string(),
        (count, held) => format!("{count} holding {}", measured(held, volume.held_age_seconds)),
    }
}

fn notes(volume: &VolumeReport) -> String {
    let flags = [
        (volume.unread, "last known figures: its partition cannot be read"),
        (volume.stale, "possibly outdated: its partition has no leader"),
        (volume.source_unflushed, "lacks a mount's unsynced writes"),
        (volume.block, "block"),
        (volume.read_only, "read-only"),
        (volume.flattening, "flattening"),
        (volume.rolling_back, "rolling back"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
    let partition = (volume.partition > 0).then(|| format!("partition {}", volume.partition));
    let notes: Vec<String> = volume
        .source
        .iter()
        .map(|source| format!("clone of {source}"))
        .chain(flags)
        .chain(partition)
        .collect();
    if notes.is_empty() { "-".to_owned() } else { notes.join(", ") }
}

fn table(volumes: &[VolumeReport]) -> Table {
    let mut table = Table::new(&[
        "VOLUME",
        "SIZE",
        "QUOTA",
        "USED",
        "INODES",
        "REDUNDANCY",
        "CONSISTENCY",
        "MOUNTED ON",
        "SNAPSHOTS",
        "NOTE",
    ]);
    for volume in volumes {
        let has_quota = volume.limit_bytes < volume.size_bytes;
        table.row([
            volume.name.clone(),
            ByteSize(volume.size_bytes).to_string(),
            if has_quota { ByteSize(volume.limit_bytes).to_string() } else { "-".to_string() },
            ByteSize(volume.used_bytes).to_string(),
            volume.inodes.to_string(),
            volume.redundancy.clone(),
            volume.consistency.clone(),
            match &volume.mounted_on[..] {
                _ if volume.unread => "unknown".to_string(),
                [] => "-".to_string(),
                nodes => nodes.join(","),
            },
            snapshots(volume),
            notes(volume),
        ]);
    }
    table
}
