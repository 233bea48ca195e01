//! `holdfast snapshot`: takes, lists, compares, restores and deletes snapshots.

use std::io::Write;
use std::process::ExitCode;
use std::time::SystemTime;

use anyhow::{Context, bail, ensure};
use local_server::runtime::on_this_thread;
use status::admin::{AdminAnswer, AdminRequest};
use status::damage::SnapshotData;
use status::snapshot::{ChangedFile, SnapshotReport, SnapshotRequest};
use status::volume::AVAILABLE;
use types::{ByteSize, calendar};

use crate::args::{SnapshotArgs, SnapshotName, SnapshotWhat};
use crate::confirm::Question;
use crate::job::Watch;
use crate::output::{self, note, print, print_line};
use crate::progress::StatusLine;
use crate::server::{Server, UNEXPECTED, print_json};
use crate::table::Table;
use crate::text::{count, escaped, measured, time};
use crate::volume;

/// Runs a subcommand of `snapshot`.
pub fn run(args: &SnapshotArgs) -> anyhow::Result<ExitCode> {
    let server = Server::of(&args.server)?;
    on_this_thread()?.block_on(async {
        match &args.what {
            SnapshotWhat::Create { first, rest, json } => {
                let (name, volumes) = SnapshotName::to_create(first, rest).unwrap_or_else(|error| error.exit());
                let taken = snapshots(&server, SnapshotRequest::Create { name, volumes }).await?;
                for snapshot in taken.iter().filter(|snapshot| !snapshot.flushed) {
                    note(format_args!(
                        "a mount of volume {} did not respond or could not store data, so the snapshot lacks the writes that it had not synced",
                        snapshot.volume
                    ));
                }
                show(&server, &taken, *json).await
            }
            SnapshotWhat::List { volume, json } => {
                let full = snapshots(&server, SnapshotRequest::List { volume: volume.clone() }).await;
                let available = snapshots(&server, SnapshotRequest::List { volume: Some(AVAILABLE.into()) });
                let (listed, outcome) = volume::or_available(full, volume.is_none() && !json, available).await?;
                let unchecked = listed.iter().filter(|one| !one.deleted && one.data == SnapshotData::Unchecked).count();
                if unchecked > 0 && !json {
                    let (snapshots, fsck) = (count(unchecked as u64, "snapshot"), server.command("fsck"));
                    note(format_args!("not checked yet: whether {snapshots} can be read; {fsck} checks that now"));
                }
                show(&server, &listed, *json).await.and(outcome)
            }
            SnapshotWhat::Show { snapshot, json: true } => print_json(&find(&server, snapshot).await?),
            SnapshotWhat::Show { snapshot, json: false } => show(&server, &[find(&server, snapshot).await?], false).await,
            SnapshotWhat::Diff { from, to, json } => diff(&server, from, to.as_deref(), *json).await,
            SnapshotWhat::Rollback { snapshot, bypass_kubernetes } => roll_back(&server, snapshot, *bypass_kubernetes).await,
            SnapshotWhat::Delete { snapshot, dry_run, bypass_kubernetes, yes } => {
                delete(&server, snapshot, *dry_run, *bypass_kubernetes, *yes).await
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

async fn snapshots(server: &Server, request: SnapshotRequest) -> anyhow::Result<Vec<SnapshotReport>> {
    match server.ask(AdminRequest::Snapshot(request)).await? {
        AdminAnswer::Snapshots { snapshots } => Ok(snapshots),
        _ => bail!(UNEXPECTED),
    }
}

async fn find(server: &Server, snapshot: &SnapshotName) -> anyhow::Result<SnapshotReport> {
    let all = snapshots(server, SnapshotRequest::List { volume: Some(snapshot.volume.clone()) }).await?;
    all.into_iter().find(|found| found.name == snapshot.name && !found.deleted).with_context(|| {
        format!("snapshot {snapshot} does not exist; {} shows the snapshots", server.command("snapshot list"))
    })
}

async fn show(server: &Server, snapshots: &[SnapshotReport], json: bool) -> anyhow::Result<()> {
    if json {
        return print_json(&snapshots);
    }
    let mut table = Table::new(&["SNAPSHOT", "CREATED", "USED", "INODES", "EXCLUSIVE", "CLONES", "NOTE"]);
    for snapshot in snapshots {
        let note = match snapshot {
            SnapshotReport { deleted: true, .. } => "deleted; kept for its clones",
            SnapshotReport { data: SnapshotData::Lost, .. } => "damaged: some data is lost",
            SnapshotReport { data: SnapshotData::Missing, .. } => "some data is not found yet",
            SnapshotReport { data: SnapshotData::Unavailable, .. } => "some data is unavailable",
            SnapshotReport { flushed: false, .. } => "only synced writes",
            _ => "-",
        };
        table.row([
            format!("{}@{}", snapshot.volume, snapshot.name),
            time(snapshot.created),
            ByteSize(snapshot.used_bytes).to_string(),
            snapshot.inodes.to_string(),
            exclusive(snapshot).unwrap_or_else(|| "not measured yet".to_owned()),
            snapshot.clones.to_string(),
            note.to_owned(),
        ]);
    }
    print(server.with_claims(table, snapshots.iter().map(|snapshot| &snapshot.volume)).await?)
}

/// What deleting a snapshot would free, if the leader has measured that.
fn exclusive(snapshot: &SnapshotReport) -> Option<String> {
    (!snapshot.exclusive_pending).then(|| measured(snapshot.exclusive_bytes, snapshot.exclusive_age_seconds))
}

async fn diff(server: &Server, from: &SnapshotName, to: Option<&str>, json: bool) -> anyhow::Result<()> {
    let to = to.map(|to| to.strip_prefix(&format!("{}@", from.volume)).unwrap_or(to).to_owned());
    ensure!(
        to.as_ref().is_none_or(|to| !to.contains('@')),
        "both snapshots must be of volume {}",
        from.volume
    );
    let (mut all, mut next, line) = (Vec::new(), Some(Vec::new()), StatusLine::start());
    while let Some(cursor) = next {
        let request = SnapshotRequest::Diff {
            volume: from.volume.clone(),
            from: from.name.clone(),
            to: to.clone(),
            cursor,
        };
        let AdminAnswer::Changes { files, next: following } =
            server.ask(AdminRequest::Snapshot(request)).await?
        else {
            bail!(UNEXPECTED)
        };
        all.extend(files);
        next = following;
        line.show(&format!("comparing: {} so far", count(all.len() as u64, "change")));
    }
    drop(line);
    all.sort_by_cached_key(|file| {
        (file.new_path.clone().or_else(|| file.old_path.clone()), file.new_path.is_some())
    });
    if json {
        return print_json(&all);
    }
    output::write(|out| {
        all.iter()
            .flat_map(lines)
            .try_for_each(|line| writeln!(out, "{line}").context("cannot write the output"))
    })
}

fn lines(file: &ChangedFile) -> Vec<String> {
    let shown =
        |path: &String| format!("{}{}", escaped(path), if file.directory && path != "/" { "/" } else { "" });
    match (file.old_path.as_ref().map(shown), file.new_path.as_ref().map(shown)) {
        (Some(old), Some(new)) => {
            let renamed = file.renamed.then(|| format!("R {old} -> {new}"));
            renamed.into_iter().chain(file.modified.then(|| format!("M {new}"))).collect()
        }
        (old, new) => {
            old.map(|old| format!("- {old}")).into_iter().chain(new.map(|new| format!("+ {new}"))).collect()
        }
    }
}

async fn roll_back(server: &Server, snapshot: &SnapshotName, bypass_kubernetes: bool) -> anyhow::Result<()> {
    let now = SystemTime::UNIX_EPOCH.elapsed().context("the clock is before 1970")?;
    let [year, month, day, hour, minute, second] = calendar(now.as_secs());
    let saved_as = format!(
        "before-rollback-{year}{month:02}{day:02}-{hour:02}{minute:02}{second:02}-{:03}",
        now.subsec_millis()
    );
    let SnapshotName { volume, name } = snapshot.clone();
    let found = find(server, snapshot).await?;
    let request = SnapshotRequest::Rollback {
        volume: volume.clone(),
        snapshot: name,
        number: Some(found.number),
        created: Some(found.created),
        saved_as: saved_as.clone(),
        bypass_kubernetes,
    };
    server.ask(AdminRequest::Snapshot(request)).await?;
    let (name, watch) = (server.volume(&volume).await?, Watch::start());
    watch.line.show(&format!("rolling back {volume}"));
    let is_busy = async || Ok(volume::find(server, &name).await?.is_some_and(|one| one.rolling_back));
    while watch
        .poll(&is_busy)
        .await
        .context("lost track of the rollback, which continues in the background")?
    {}
    drop(watch);
    print_line(format_args!(
        "{volume}: rolled back to {}; its previous state is the snapshot {volume}@{saved_as}",
        snapshot.name
    ))
}

async fn delete(
    server: &Server,
    snapshot: &SnapshotName,
    dry_run: bool,
    bypass_kubernetes: bool,
    yes: bool,
) -> anyhow::Result<()> {
    let found = find(server, snapshot).await?;
    if !dry_run {
        Question::new(format!(
            "Delete snapshot {snapshot}, taken {}? This cannot be undone.",
            time(found.created)
        ))
        .ask(yes)?;
        let request = SnapshotRequest::Delete {
            volume: snapshot.volume.clone(),
            number: found.number,
            name: Some(found.name.clone()),
            created: Some(found.created),
            bypass_kubernetes,
        };
        server.ask(AdminRequest::Snapshot(request)).await?;
    }
    let freed = exclusive(&found).unwrap_or_else(|| "the data that only it holds".to_owned());
    let clones = count(found.clones.into(), "clone");
    match (dry_run, found.clones) {
        (true, 0) => print_line(format_args!("{snapshot}: deleting it would free {freed}")),
        (true, _) => print_line(format_args!(
            "{snapshot}: deleting it would free nothing yet, because it has {clones}"
        )),
        (false, 0) => {
            print_line(format_args!("{snapshot}: deleted; {freed} will be freed in the background"))
        }
        (false, _) => {
            print_line(format_args!("{snapshot}: deleted; its space stays in use for its {clones}"))
        }
    }
}
