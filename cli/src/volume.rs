//! `holdfast volume`: lists, creates, resizes and deletes volumes.

use std::io::{IsTerminal, stdin};
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use daemon::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::volume::{VolumeChange, VolumeReport, VolumeRequest};
use types::ByteSize;

use crate::args::{VolumeArgs, VolumeTarget, VolumeWhat};
use crate::output::{note, print, print_line};
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;

/// Runs a subcommand of `volume`.
pub fn run(args: &VolumeArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match &args.what {
            VolumeWhat::List { json: true } => print_json(&list(&server).await?),
            VolumeWhat::List { json: false } => print(table(&list(&server).await?)),
            VolumeWhat::Create { target, size, redundancy, consistency, json } => {
                let consistency = consistency.map(|mode| mode.to_string());
                let create = VolumeChange::Create { bytes: size.0, copies: *redundancy, consistency };
                show(change(&server, target, create).await?, *json)
            }
            VolumeWhat::Resize { target, size, json } => {
                show(change(&server, target, VolumeChange::Resize { bytes: size.0 }).await?, *json)
            }
            VolumeWhat::Delete { target, yes } => delete(&server, target, *yes).await,
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn list(server: &Server) -> anyhow::Result<Vec<VolumeReport>> {
    match server.ask(AdminRequest::Volume(VolumeRequest::List)).await? {
        AdminAnswer::Volumes { volumes } => Ok(volumes),
        _ => bail!(UNEXPECTED),
    }
}

async fn change(server: &Server, target: &VolumeTarget, change: VolumeChange) -> anyhow::Result<AdminAnswer> {
    let (name, bypass_kubernetes) = (target.name.clone(), target.bypass_kubernetes);
    server.ask(AdminRequest::Volume(VolumeRequest::Change { name, change, bypass_kubernetes })).await
}

fn show(answer: AdminAnswer, json: bool) -> anyhow::Result<()> {
    let AdminAnswer::Volume(volume) = answer else { bail!(UNEXPECTED) };
    if volume.limit_bytes < volume.size_bytes {
        note(format_args!(
            "a quota limits volume {} to {}; to use its full size, run `holdfast quota set MOUNT --bytes none`",
            volume.name,
            ByteSize(volume.limit_bytes)
        ));
    }
    if json { print_json(&volume) } else { print(table(&[volume])) }
}

async fn delete(server: &Server, target: &VolumeTarget, yes: bool) -> anyhow::Result<()> {
    let name = &target.name;
    let Some(volume) = list(server).await?.into_iter().find(|volume| volume.name == *name) else {
        bail!("volume {name} does not exist; {} shows the volumes", server.command("volume list"));
    };
    if !yes {
        confirm(&volume)?;
    }
    change(server, target, VolumeChange::Delete { id: volume.id }).await?;
    print_line(format_args!("{name}: deleted; its space is being freed in the background"))
}

/// Asks the user to type the volume's name.
fn confirm(volume: &VolumeReport) -> anyhow::Result<()> {
    let VolumeReport { name, used_bytes, mounted_on, .. } = volume;
    ensure!(
        mounted_on.is_empty(),
        "cannot delete volume {name} while it is mounted on {}; unmount it first, or use `holdfast session evict` if that \
         node is gone",
        mounted_on.join(", ")
    );
    ensure!(
        stdin().is_terminal(),
        "cannot ask for confirmation without a terminal; add --yes to delete volume {name} and all its files"
    );
    print(format_args!(
        "Delete volume {name} and all its files ({})? This cannot be undone. Type the volume's name to confirm: ",
        ByteSize(*used_bytes)
    ))?;
    let mut line = String::new();
    stdin().read_line(&mut line).context("cannot read the answer")?;
    ensure!(line.trim() == name, "canceled; the volume was not deleted");
    Ok(())
}

fn table(volumes: &[VolumeReport]) -> Table {
    let mut table =
        Table::new(&["VOLUME", "SIZE", "QUOTA", "USED", "INODES", "REDUNDANCY", "CONSISTENCY", "MOUNTED ON"]);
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
            if volume.mounted_on.is_empty() { "-".to_string() } else { volume.mounted_on.join(",") },
        ]);
    }
    table
}
