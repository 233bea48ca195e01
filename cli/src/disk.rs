//! `holdfast disk`: lists and retires the disks of a running server.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use daemon::admin_client::fail_disk;
use daemon::data_dir::admin_socket;
use daemon::runtime::on_this_thread;
use status::DiskReport;

use crate::args::{DiskArgs, DiskWhat};
use crate::output::{print, print_line};
use crate::status::{ask, disk_table};

/// Lists the disks, or retires one.
pub fn run(args: &DiskArgs) -> anyhow::Result<ExitCode> {
    let runtime = on_this_thread()?;
    runtime.block_on(async {
        let report = ask(&args.data).await?;
        match &args.what {
            DiskWhat::List { json: true } => {
                print_line(serde_json::to_string(&report.disks).context("cannot encode the disk list")?)?;
            }
            DiskWhat::List { json: false } => print(disk_table(&report.disks))?,
            DiskWhat::Fail { disk } => {
                let disk = find(&report.disks, disk)?;
                fail_disk(&admin_socket(&args.data), disk.uuid).await?;
                let next = "`holdfast status` shows the progress of the rebuild";
                print_line(format_args!("{}: retired; {next}", disk.uuid))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    })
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
