//! What the tools say about unreadable data, and the comparison with what could be read.
//!
//! Their output is read as plain JSON and text, as a user's script would, and not with the product's own types.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tooling::shell;

use super::model::{Model, Place};
use super::world::{METADATA, World};

/// A file in a volume or a snapshot, by its number in the model.
pub type Key = (Place, u32);

/// How many damaged snapshots of a volume `status` names.
const NAMED_IN_STATUS: usize = 8;

pub fn name(model: &Model, (place, file): &Key) -> String {
    let path = model.tree(place).and_then(|tree| tree.paths_of(*file).next());
    format!("{place}:{}", path.map_or("?", String::as_str))
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The model knows a deleted volume by its former name.
fn place(volume: &str, snapshot: Option<&str>) -> Place {
    Place {
        volume: volume.split('~').next().unwrap_or(volume).to_owned(),
        snapshot: snapshot.map(String::from),
    }
}

fn snapshot_of(entry: &Value) -> Place {
    place(text(&entry["volume"]), Some(text(&entry["name"])))
}

/// Joins the errors, so that one failure shows every tool that is wrong.
pub fn all_of(results: impl IntoIterator<Item = anyhow::Result<()>>) -> anyhow::Result<()> {
    let errors: Vec<String> =
        results.into_iter().filter_map(Result::err).map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

fn same<T: PartialEq + Debug>(what: &str, reported: T, real: T) -> anyhow::Result<()> {
    ensure!(reported == real, "{what}: {reported:?} instead of {real:?}");
    Ok(())
}

/// The JSON output of a command that exits with another code than 0 if it finds something. The code is added as `exit_code`.
fn findings(world: &World, command: &str) -> anyhow::Result<Value> {
    let output = world.output_on(METADATA, &format!("{command} --json"))?;
    let mut report: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("parse the output of {command}: {}", shell::printed(&output)))?;
    report["exit_code"] = json!(output.status.code());
    Ok(report)
}

pub fn fsck(world: &World) -> anyhow::Result<Value> {
    findings(world, "fsck")
}

/// Whether `fsck` has looked everywhere, and expects no data to return.
pub fn is_final(fsck: &Value) -> bool {
    items(&fsck["may_return"]).chain(items(&fsck["skipped"])).next().is_none()
}

fn undeleted(snapshot_list: &Value) -> impl Iterator<Item = &Value> {
    items(snapshot_list).filter(|snapshot| snapshot["deleted"] == false)
}

/// The snapshots in the order in which ranges of them are meant.
pub fn snapshots(world: &World) -> anyhow::Result<Vec<Place>> {
    Ok(undeleted(&world.json("snapshot list")?).map(snapshot_of).collect())
}

/// How far a listing may differ from what can be read. No listing may omit an unreadable file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    /// It has exactly the unreadable files, and calls them lost.
    Exact,
    /// It was made while disks were away or not searched yet, so the files that it does not call lost may return.
    Provisional,
    /// It is a forecast of the worst case.
    UpperBound,
}

/// The files that one command has named, in the form of `fsck --json`.
pub struct Listing {
    tool: &'static str,
    files: Vec<Value>,
    precision: Precision,
}

impl Listing {
    pub fn of_json(tool: &'static str, report: &Value, precision: Precision) -> Listing {
        Listing { tool, files: items(&report["files"]).cloned().collect(), precision }
    }

    /// Reads lines such as `damaged: snapshots v@a to v@b: /path: 4 KiB lost`.
    pub fn of_text(tool: &'static str, printed: &str, precision: Precision) -> Listing {
        let entry = |line: &str| {
            let mut fields = line.split(": ");
            let fault = match fields.next()? {
                "damaged" => "lost",
                fault @ ("missing" | "unavailable") => fault,
                _ => return None,
            };
            let (names, path) = (fields.next()?.split_once(' ')?.1, fields.next()?);
            let (first, last) = names.split_once(" to ").unwrap_or((names, names));
            Some(match first.split_once('@').zip(last.split_once('@')) {
                Some(((volume, first), (_, last))) => {
                    json!({"volume": volume, "path": path, "fault": fault, "snapshots": {"first": first, "last": last}})
                }
                None => json!({"volume": names, "path": path, "fault": fault}),
            })
        };
        Listing { tool, files: printed.lines().filter_map(entry).collect(), precision }
    }

    /// Each named file with its fault; `lost` if it has several.
    pub fn resolve(&self, model: &Model, order: &[Place]) -> anyhow::Result<BTreeMap<Key, String>> {
        let mut named = BTreeMap::new();
        for entry in &self.files {
            let unknown = || format!("{} names something that does not exist: {entry}", self.tool);
            let [first, last] =
                ["first", "last"].map(|end| place(text(&entry["volume"]), entry["snapshots"][end].as_str()));
            let file = model.tree(&last).and_then(|tree| tree.names.get(text(&entry["path"])));
            let file = *file.with_context(unknown)?;
            let position = |end: &Place| order.iter().position(|place| place == end);
            let places = match last.snapshot {
                Some(_) => position(&first).zip(position(&last)).and_then(|(from, to)| order.get(from..=to)),
                None => Some(std::slice::from_ref(&last)),
            };
            for place in places.with_context(unknown)? {
                let fault: &mut String = named.entry((place.clone(), file)).or_default();
                if fault != "lost" {
                    *fault = text(&entry["fault"]).to_owned();
                }
            }
        }
        Ok(named)
    }

    pub fn judge(&self, model: &Model, order: &[Place], unreadable: &BTreeSet<Key>) -> anyhow::Result<()> {
        let (tool, named) = (self.tool, self.resolve(model, order)?);
        let omitted = unreadable.iter().filter(|key| !named.contains_key(key)).map(|key| name(model, key));
        let omitted: Vec<String> = omitted.collect();
        ensure!(omitted.is_empty(), "{tool} omits {omitted:?}, which cannot be read");
        for (key, fault) in &named {
            let (is_lost, is_called_lost) = (unreadable.contains(key), fault == "lost");
            let is_right = match self.precision {
                Precision::Exact => is_lost && is_called_lost,
                Precision::Provisional => is_lost || !is_called_lost,
                Precision::UpperBound => true,
            };
            let truth = if is_lost { "is lost" } else { "can be read" };
            ensure!(is_right, "{tool} calls {} {fault}, which {truth}", name(model, key));
        }
        Ok(())
    }
}

/// The output of the tools while all disks work.
#[derive(Clone)]
pub struct Reports {
    pub fsck: Value,
    pub status: Value,
    pub doctor: Value,
    pub snapshot_list: Value,
}

impl Reports {
    pub fn gather(world: &World) -> anyhow::Result<Reports> {
        Ok(Reports {
            fsck: fsck(world)?,
            status: world.json("status")?,
            doctor: findings(world, "doctor")?,
            snapshot_list: world.json("snapshot list")?,
        })
    }

    /// Requires that every tool names exactly what cannot be read.
    pub fn judge(&self, model: &Model, unreadable: &BTreeSet<Key>) -> anyhow::Result<()> {
        let damaged = unreadable.iter().map(|(place, _)| place.clone()).collect();
        let truth = Truth { model, unreadable, damaged };
        all_of([self.fsck(&truth), self.status(&truth), self.doctor(&truth), self.snapshot_list(&truth)])
    }

    fn fsck(&self, truth: &Truth<'_>) -> anyhow::Result<()> {
        let order: Vec<Place> = undeleted(&self.snapshot_list).map(snapshot_of).collect();
        Listing::of_json("fsck", &self.fsck, Precision::Exact).judge(
            truth.model,
            &order,
            truth.unreadable,
        )?;
        let snapshots = items(&self.fsck["snapshots"]).map(|entry| snapshot_of(entry).to_string());
        same("the snapshots of fsck", snapshots.collect(), truth.snapshots(|_| true))?;

        let lines: String =
            items(&self.fsck["damaged_files"]).map(|line| format!("damaged: {}\n", text(line))).collect();
        let present =
            truth.unreadable.iter().filter(|(place, _)| place.snapshot.is_none()).cloned().collect();
        Listing::of_text("`damaged_files` of fsck", &lines, Precision::Exact).judge(
            truth.model,
            &order,
            &present,
        )?;
        let objects = self.fsck["exit_code"] == 1 && items(&self.fsck["problems"]).next().is_some();
        ensure!(objects || truth.unreadable.is_empty(), "fsck finds no problem although data is lost");
        Ok(())
    }

    fn status(&self, truth: &Truth<'_>) -> anyhow::Result<()> {
        let report = &self.status["data"]["readability"];
        let number = |value: &Value| value.as_u64().unwrap_or(0) as usize;
        let fields = ["lost_files", "missing_files", "unavailable_files", "damaged_snapshots"];
        let real = [truth.present_files(|_| true), 0, 0, truth.snapshots(|_| true).len()];
        same(&format!("{fields:?} of status"), fields.map(|field| number(&report[field])), real)?;
        let mut volumes = BTreeSet::new();
        for entry in items(&report["volumes"]) {
            let volume = place(text(&entry["volume"]), None).volume;
            let real = truth.snapshots(|name| name == volume);
            let named: BTreeSet<String> =
                items(&entry["snapshots"]).map(|name| format!("{volume}@{}", text(name))).collect();
            let is_right = named.is_subset(&real) && named.len() == real.len().min(NAMED_IN_STATUS);
            ensure!(is_right, "the snapshots of status: {named:?} instead of {real:?}");
            let real = truth.present_files(|name| name == volume);
            same(&format!("the files of {volume} in status"), number(&entry["files"]), real)?;
            volumes.insert(volume);
        }
        same(
            "the volumes of status",
            volumes,
            truth.damaged.iter().map(|place| place.volume.clone()).collect(),
        )
    }

    /// Its sentences have room for a few names only, so it may omit some.
    fn doctor(&self, truth: &Truth<'_>) -> anyhow::Result<()> {
        let is_meant =
            |finding: &&Value| finding["check"] == "readability" && finding["severity"] == "failure";
        let said: String = items(&self.doctor["findings"]).filter(is_meant).map(Value::to_string).collect();
        if truth.unreadable.is_empty() {
            return same("the failures of doctor", said.as_str(), "");
        }
        let words: BTreeSet<&str> = said.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').collect();
        let names =
            |place: &Place| [Some(place.volume.clone()), place.snapshot.clone()].into_iter().flatten();
        let damaged: BTreeSet<String> = truth.damaged.iter().flat_map(names).collect();
        let named: BTreeSet<String> = truth
            .model
            .places()
            .iter()
            .flat_map(names)
            .filter(|name| words.contains(name.as_str()))
            .collect();
        ensure!(
            !named.is_empty() && named.is_subset(&damaged),
            "doctor names {named:?} instead of {damaged:?}"
        );
        same("the exit code of doctor", &self.doctor["exit_code"], &json!(2))
    }

    fn snapshot_list(&self, truth: &Truth<'_>) -> anyhow::Result<()> {
        let with = |is_meant: &dyn Fn(&str) -> bool| -> BTreeSet<String> {
            let meant = undeleted(&self.snapshot_list).filter(|entry| is_meant(text(&entry["data"])));
            meant.map(|entry| snapshot_of(entry).to_string()).collect()
        };
        same(
            "snapshot list",
            with(&|_| true),
            truth.model.snapshots().iter().map(Place::to_string).collect(),
        )?;
        same("the lost snapshots of snapshot list", with(&|data| data == "lost"), truth.snapshots(|_| true))?;
        let doubted = with(&|data| ["missing", "unavailable"].contains(&data));
        same("the snapshots that snapshot list expects back", doubted, BTreeSet::new())
    }
}

/// What an audit has found.
struct Truth<'a> {
    model: &'a Model,
    unreadable: &'a BTreeSet<Key>,
    damaged: BTreeSet<Place>,
}

impl Truth<'_> {
    /// The damaged snapshots of some volumes, as `VOLUME@NAME`.
    fn snapshots(&self, is_meant: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let meant = self.damaged.iter().filter(|place| place.snapshot.is_some() && is_meant(&place.volume));
        meant.map(Place::to_string).collect()
    }

    /// How many present files of some volumes are damaged.
    fn present_files(&self, is_meant: impl Fn(&str) -> bool) -> usize {
        self.unreadable
            .iter()
            .filter(|(place, _)| place.snapshot.is_none() && is_meant(&place.volume))
            .count()
    }
}
