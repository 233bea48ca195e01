//! False reports that the audit must catch.
//!
//! The tested binary cannot contain planted bugs, so each case alters the real output of a cluster that has lost data.

use std::collections::BTreeSet;

use anyhow::{Context, bail, ensure};
use serde_json::{Value, json};

use super::model::{Condition, Model};
use super::reports::{Reports, items};
use super::world::World;

/// Alters the reports. Returns `None` if the cluster lacks what the lie is about.
type Lie = fn(&mut Reports, &Model) -> Option<()>;

const LIES: [(&str, Lie); 7] = [
    ("fsck omits a damaged snapshot", omit_snapshot),
    ("fsck calls an intact file lost", accuse_file),
    ("fsck is clean despite damage", |reports, _| {
        reports.fsck =
            json!({"problems": [], "damaged_files": [], "files": [], "snapshots": [], "exit_code": 0});
        Some(())
    }),
    ("fsck lists the damage but succeeds", |reports, _| replace(&mut reports.fsck["exit_code"], json!(0))),
    ("status counts no damaged snapshot", |reports, _| {
        replace(&mut reports.status["data"]["readability"]["damaged_snapshots"], json!(0))
    }),
    ("doctor finds nothing", |reports, _| replace(&mut reports.doctor["findings"], json!([]))),
    ("snapshot list calls a damaged snapshot readable", |reports, _| {
        let lost = reports.snapshot_list.as_array_mut()?.iter_mut().find(|entry| entry["data"] == "lost")?;
        replace(&mut lost["data"], json!("readable"))
    }),
];

fn replace(value: &mut Value, lie: Value) -> Option<()> {
    (*value != lie).then(|| *value = lie)
}

/// Leaves out all snapshots of one volume, and keeps its present files.
fn omit_snapshot(reports: &mut Reports, _: &Model) -> Option<()> {
    let volume = items(&reports.fsck["snapshots"]).next()?["volume"].clone();
    reports.fsck["snapshots"].as_array_mut()?.retain(|entry| entry["volume"] != volume);
    reports.fsck["files"]
        .as_array_mut()?
        .retain(|entry| entry["volume"] != volume || entry["snapshots"].is_null());
    Some(())
}

fn accuse_file(reports: &mut Reports, model: &Model) -> Option<()> {
    let (volume, path) =
        model.places().into_iter().filter(|place| place.snapshot.is_none()).find_map(|place| {
            let tree = model.tree(&place)?;
            let (path, _) =
                tree.names.iter().find(|(_, file)| tree.files[file].condition == Condition::Intact)?;
            Some((place.volume, path))
        })?;
    reports.fsck["files"].as_array_mut()?.push(json!({"volume": volume, "path": path, "fault": "lost"}));
    Some(())
}

/// Requires that each lie would have failed the audit that the last step has made.
pub fn catch_all(world: &World) -> anyhow::Result<()> {
    let (reports, unreadable) = world.last_audit.as_ref().context("there was no audit")?;
    let in_snapshots: BTreeSet<bool> = unreadable.iter().map(|(place, _)| place.snapshot.is_some()).collect();
    ensure!(in_snapshots.len() == 2, "the history must lose data of both a volume and a snapshot");
    for (title, lie) in LIES {
        let mut altered = reports.clone();
        lie(&mut altered, &world.model).with_context(|| format!("cannot plant \"{title}\""))?;
        match altered.judge(&world.model, unreadable) {
            Ok(()) => bail!("the audit accepts a false report: {title}"),
            Err(error) => println!("mixed: caught \"{title}\": {:.120}", error.to_string()),
        }
    }
    Ok(())
}
