//! `holdfast disk`: lists, classifies, drains, retires and rebalances the disks of a running server.

use std::path::Path;
use std::process::ExitCode;

use admin_api::routes::FAIL_DISK;
use anyhow::{Context, bail};
use doctor::damage::{Damage, by_volume};
use local_server::admin_client::OldServer;
use local_server::runtime::on_this_thread;
use status::admin::{AdminRequest, CheckPage, FileFault, JobKind};
use status::{DiskReport, DiskState, Report};
use uuid::Uuid;

use crate::args::{DiskArgs, DiskWhat};
use crate::check;
use crate::confirm::Question;
use crate::job::follow;
use crate::output::{note, print, print_line};
use crate::server::{Server, print_json};
use crate::status::{disk_table, follower_notice};
use crate::text::escaped;

/// Without this, "no file would lose data" reads as if the disk could be pulled.
const STILL_WORKS: &str = "this disk still works and may have the only copy of some data, which `disk fail` \
                           would copy first; keep it connected until it is retired. This check has read no \
                           data, so run `holdfast scrub start --wait` first to find bad blocks";

/// Runs a subcommand of `disk`.
pub fn run(args: &DiskArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        let mut report = server.report().await?;
        match &args.what {
            DiskWhat::List { json } => {
                follower_notice(&report).into_iter().for_each(note);
                if *json { print_json(&report.disks) } else { print(disk_table(&report)) }
            }
            DiskWhat::Show { disk, json } => {
                let disk = in_use(&report, disk)?;
                report.disks.retain(|one| one.uuid == disk);
                if *json { print_json(&report.disks[0]) } else { print(disk_table(&report)) }
            }
            DiskWhat::Class { disk, class } => {
                let disk = in_use(&report, disk)?;
                server.ask(AdminRequest::SetDiskClass { disk, class: class.to_lowercase() }).await?;
                let report = server.report().await?;
                let class = report
                    .disks
                    .iter()
                    .find(|one| one.uuid == disk)
                    .map_or(class.as_str(), DiskReport::class_name);
                print_line(format_args!("{disk}: class {}", escaped(class)))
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
                let mut jobs = report.placement.iter().flat_map(|placement| &placement.jobs);
                if let Some(job) =
                    jobs.find(|job| job.kind == JobKind::Remove && job.target == disk.to_string())
                {
                    note(format!("canceled the removal of this disk, job {}", job.id));
                }
                print_line(format_args!("{disk}: stores data again"))
            }
            // An ID is passed on as it is, because the status does not list retired disks.
            DiskWhat::Remove { disk, wait } => {
                remove(&server, disk.parse().or_else(|_| in_use(&report, disk))?, *wait).await
            }
            DiskWhat::Fail { disk, dry_run: true, json, .. } => {
                let disk = in_use(&report, disk)?;
                let damage = predicted(check::all(&server, Some(disk)).await?)?;
                if !is_gone(&report.disks, disk) {
                    note(STILL_WORKS);
                }
                if *json { print_json(&damage) } else { print(prediction(&damage)) }
            }
            DiskWhat::Fail { disk, accept_data_loss: false, yes, .. } => {
                let disk = in_use(&report, disk)?;
                let effect = "Its data is rebuilt from the other copies. This cannot be undone.";
                Question::new(format!("Retire {}? {effect}", identify(&report.disks, disk))).ask(*yes)?;
                let outcome = fail(&server, disk, false).await;
                // The refusal matters more than a check that fails.
                if outcome.is_err()
                    && is_gone(&report.disks, disk)
                    && let Ok(damage) = check::all(&server, Some(disk)).await.and_then(predicted)
                {
                    print(prediction(&damage))?;
                }
                outcome
            }
            DiskWhat::Fail { disk, accept_data_loss: true, yes, .. } => {
                let id = disk.parse().or_else(|_| in_use(&report, disk))?;
                let effect =
                    "Data that only this disk has is LOST; --dry-run lists it. This cannot be undone.";
                Question::new(format!("Retire {}? {effect}", identify(&report.disks, id)))
                    .naming(disk, true)
                    .ask(*yes)?;
                fail(&server, id, true).await?;
                let checked = check::all(&server, None).await;
                print(losses(
                    &checked.context("the disk is retired; `holdfast fsck` lists what has lost data")?.into(),
                ))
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

/// The files and snapshots that cannot be read, followed by these sentences.
fn listing(damage: &Damage, summary: impl IntoIterator<Item = String>) -> String {
    damage.lines(by_volume).into_iter().chain(summary).map(|line| line + "\n").collect()
}

/// Names a disk in a question, with its place and state, so that the user notices a wrong ID.
fn identify(disks: &[DiskReport], id: Uuid) -> String {
    let Some(disk) = disks.iter().find(|disk| disk.uuid == id) else { return format!("disk {id}") };
    let path = disk.device.clone().unwrap_or_else(|| disk.path.display().to_string());
    let place = [disk.node.clone().unwrap_or_default(), path, format!("state {}", disk.state)];
    format!(
        "disk {id} ({})",
        place.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
    )
}

fn is_gone(disks: &[DiskReport], disk: Uuid) -> bool {
    disks.iter().any(|one| one.uuid == disk && matches!(one.state, DiskState::Away | DiskState::Failed))
}

/// The result of a check without a disk. Release 0.2 ignores that disk's ID, and reports the present instead.
fn predicted(checked: CheckPage) -> anyhow::Result<Damage> {
    anyhow::ensure!(
        checked.is_extended,
        "the server runs an older release, which cannot predict losses; `holdfast fsck` lists the files that \
         cannot be read now"
    );
    Ok(checked.into())
}

/// What retiring a disk would cost.
fn prediction(damage: &Damage) -> String {
    let lost = damage
        .affected(FileFault::Lost)
        .map(|what| format!("without this disk, {what} would have lost data"));
    let mut faults =
        damage.files.iter().map(|file| file.fault).chain(damage.backups.iter().map(|backup| backup.fault));
    let at_stake = faults.any(|fault| fault != FileFault::Lost).then(|| {
        "some of the data above may be on other disks; make them available before you give this one up"
            .to_owned()
    });
    let none =
        damage.files.is_empty().then(|| format!("no file or snapshot{} would lose data", scope(damage)));
    let heading = if damage.files.is_empty() && damage.backups.is_empty() {
        ""
    } else {
        "the disk is not retired; if it were, fsck would report:\n"
    };
    heading.to_owned() + &listing(damage, [lost, at_stake, none].into_iter().flatten())
}

/// What retiring a disk has cost.
fn losses(damage: &Damage) -> String {
    let waits = damage.affected(FileFault::Unavailable);
    let waits = waits.map(|what| format!("data of {what} is on other disks that are unavailable"));
    let none = damage.files.is_empty().then(|| format!("no file or snapshot{} lost data", scope(damage)));
    listing(damage, damage.advice().into_iter().chain(waits).chain(none))
}

fn scope(damage: &Damage) -> &'static str {
    if damage.skipped.is_empty() { "" } else { " that was checked" }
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
    use super::{Damage, find, losses, predicted, prediction};
    use status::admin::{CheckPage, FaultyFile, FileFault};
    use status::damage::DamagedBackup;
    use status::{DiskReport, DiskState};
    use uuid::Uuid;

    fn file(ino: u64, fault: FileFault) -> FaultyFile {
        FaultyFile { volume: "v".into(), ino, path: Some("/a\nb".into()), fault, bytes: 5, snapshots: None }
    }

    fn page(files: Vec<FaultyFile>) -> CheckPage {
        CheckPage { files, is_extended: true, ..CheckPage::default() }
    }

    #[test]
    fn no_loss_is_claimed_only_for_what_was_checked() {
        let complete = Damage::from(page(Vec::new()));
        assert_eq!(prediction(&complete), "no file or snapshot would lose data\n");
        let partial =
            Damage::from(CheckPage { skipped: vec!["volume v: it is down".into()], ..page(Vec::new()) });
        assert_eq!(
            losses(&partial),
            "not checked: volume v: it is down\nno file or snapshot that was checked lost data\n"
        );
        let text = prediction(&page(vec![file(5, FileFault::Lost)]).into());
        assert!(text.starts_with("the disk is not retired") && !text.contains("delete"), "{text}");
    }

    #[test]
    fn the_loss_of_a_backup_is_predicted_and_not_stated() {
        let text = |fault| {
            let backups = vec![DamagedBackup { id: 7, fault }];
            prediction(&Damage::from(CheckPage { backups, ..page(Vec::new()) }))
        };
        let (lost, missing) = (text(FileFault::Lost), text(FileFault::Missing));
        assert!(lost.starts_with("the disk is not retired") && !lost.contains("other disks"), "{lost}");
        assert!(missing.contains("may be on other disks"), "{missing}");
    }

    #[test]
    fn the_answer_of_an_older_server_is_no_prediction() {
        assert!(predicted(CheckPage { is_extended: true, ..page(Vec::new()) }).is_ok());
        assert!(predicted(CheckPage { is_extended: false, ..page(Vec::new()) }).is_err());
    }

    #[test]
    fn a_disk_is_found_by_its_id_and_by_its_path() {
        let disk = |n: u128, path: &str| DiskReport {
            node: None,
            uuid: Uuid::from_u128(n),
            path: path.into(),
            device: None,
            class: None,
            state: DiskState::Ok,
            data_bytes: 0,
            free_bytes: 0,
            withheld_bytes: 0,
            ceded_bytes: 0,
            fragments: 0,
            checkpoints: 0,
            hung: false,
        };
        let disks = [disk(1, "/a/one"), disk(2, "/a/two")];
        assert_eq!(find(&disks, "/a/two").expect("by path").uuid, Uuid::from_u128(2));
        assert_eq!(find(&disks, &Uuid::from_u128(1).to_string()).expect("by id").path, disks[0].path);
        let text = format!("{:#}", find(&disks, "three").expect_err("there is none"));
        assert!(text.contains("disk three not found"), "{text}");
    }
}
