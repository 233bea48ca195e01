//! `holdfast disk`: lists, drains, retires and rebalances the disks of a running server.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use daemon::admin_client::OldServer;
use daemon::routes::FAIL_DISK;
use daemon::runtime::on_this_thread;
use status::admin::{AdminRequest, FileFault};
use status::{DiskReport, Report};
use uuid::Uuid;

use crate::args::{DiskArgs, DiskWhat};
use crate::check;
use crate::job::follow;
use crate::output::{note, print, print_line};
use crate::server::{Server, print_json};
use crate::status::{disk_table, follower_notice};
use crate::text::count;

/// Runs a subcommand of `disk`.
pub fn run(args: &DiskArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let report = server.report().await?;
        match &args.what {
            DiskWhat::List { json } => {
                follower_notice(&report).into_iter().for_each(note);
                if *json { print_json(&report.disks) } else { print(disk_table(&report)) }
            }
            DiskWhat::Drain { disk, wait } => {
                let disk = in_use(&report, disk)?;
                match server.start(AdminRequest::DrainDisk { disk }).await? {
                    Some(job) => follow(&server, job, *wait).await,
                    None => print_line(format_args!("{disk}: drained")),
                }
            }
            DiskWhat::Undrain { disk } => {
                let disk = in_use(&report, disk)?;
                server.ask(AdminRequest::UndrainDisk { disk }).await?;
                print_line(format_args!("{disk}: stores data again"))
            }
            // An ID is passed on as it is, because the status does not list retired disks.
            DiskWhat::Remove { disk, wait } => {
                remove(&server, disk.parse().or_else(|_| in_use(&report, disk))?, *wait).await
            }
            DiskWhat::Fail { disk, accept_data_loss: false } => {
                fail(&server, in_use(&report, disk)?, false).await
            }
            DiskWhat::Fail { disk, accept_data_loss: true } => {
                fail(&server, disk.parse().or_else(|_| in_use(&report, disk))?, true).await?;
                list_losses(&server)
                    .await
                    .context("the disk is retired; `holdfast fsck` lists the files that lost data")
            }
            DiskWhat::Rebalance { wait } => match server.start(AdminRequest::Rebalance).await? {
                Some(job) => follow(&server, job, *wait).await,
                None => print_line("the disks are balanced"),
            },
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn remove(server: &Server, disk: Uuid, wait: bool) -> anyhow::Result<()> {
    if let Some(job) = server.start(AdminRequest::RemoveDisk { disk }).await? {
        follow(server, job, wait).await?;
        if !wait {
            return Ok(());
        }
    }
    print_line(format_args!("{disk}: retired; take it out of the configuration before the next restart"))
}

async fn fail(server: &Server, disk: Uuid, accept_data_loss: bool) -> anyhow::Result<()> {
    match server.start(AdminRequest::FailDisk { disk, accept_data_loss }).await {
        Ok(Some(job)) => follow(server, job, true).await?,
        Ok(None) => {}
        Err(error) if error.is::<OldServer>() && !accept_data_loss => {
            _ = server.post(&format!("{FAIL_DISK}{disk}"), String::new()).await?
        }
        Err(error) => return Err(error),
    }
    print_line(format_args!("{disk}: retired; `holdfast status` shows the progress of the rebuild"))
}

async fn list_losses(server: &Server) -> anyhow::Result<()> {
    let files = check::all(server).await?.files;
    check::print_files(&files)?;
    match files.iter().filter(|file| file.fault == FileFault::Lost).count() as u64 {
        0 if files.is_empty() => print_line("no file lost data"),
        0 => {
            print_line("no file has lost data yet, but the files above need other disks that are unavailable")
        }
        lost => print_line(format_args!(
            "{} lost data; reading the lost parts fails with EIO until you restore or delete those files",
            count(lost, "file")
        )),
    }
}

/// The ID of a disk that is not retired.
fn in_use(report: &Report, meant: &str) -> anyhow::Result<Uuid> {
    match follower_notice(report) {
        Some(notice) => bail!(notice),
        None => Ok(find(&report.disks, meant)?.uuid),
    }
}

/// Finds a disk by its ID or its path.
fn find<'a>(disks: &'a [DiskReport], meant: &str) -> anyhow::Result<&'a DiskReport> {
    let path = std::path::absolute(meant).context("cannot resolve the disk path")?;
    let is_it = |disk: &&DiskReport| disk.uuid.to_string() == meant || same_path(&disk.path, &path);
    match disks.iter().find(is_it) {
        Some(disk) => Ok(disk),
        None => bail!("disk {meant} not found; `holdfast disk list` shows the disks in use"),
    }
}

fn same_path(known: &Path, meant: &Path) -> bool {
    std::path::absolute(known).is_ok_and(|known| known == meant)
}

#[cfg(test)]
mod tests {
    use super::find;
    use status::{DiskReport, DiskState};
    use uuid::Uuid;

    #[test]
    fn a_disk_is_found_by_its_id_and_by_its_path() {
        let disk = |n: u128, path: &str| DiskReport {
            node: None,
            uuid: Uuid::from_u128(n),
            path: path.into(),
            state: DiskState::Ok,
            data_bytes: 0,
            free_bytes: 0,
            withheld_bytes: 0,
            fragments: 0,
            checkpoints: 0,
        };
        let disks = [disk(1, "/a/one"), disk(2, "/a/two")];
        assert_eq!(find(&disks, "/a/two").expect("by path").uuid, Uuid::from_u128(2));
        assert_eq!(find(&disks, &Uuid::from_u128(1).to_string()).expect("by id").path, disks[0].path);
        let text = format!("{:#}", find(&disks, "three").expect_err("there is none"));
        assert!(text.contains("disk three not found"), "{text}");
    }
}
