//! Volumes of a cluster, with one copy and with three, beside that of a `holdfast up` and a plain directory: all on this machine and
//! one disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, ensure};
use serde_json::Value;
use tooling::{shell, tree};

use super::{Args, row_of};
use crate::harness::cluster::{Lab, Shape};
use crate::harness::served::Up;

/// The name of the table.
pub const TABLE: &str = "network";

/// The rows of `holdfast bench` that are measured without `--only`.
const ROWS: [&str; 5] = ["big-file", "overwrite", "create", "stat", "untar"];

/// The name of the cold `git status` for `--only`.
pub const GIT_STATUS: &str = "git-status";

/// Of each disk, in GiB: the large file fits three times.
pub const CAPACITY: u64 = 4;

/// What is measured.
struct Subject {
    dir: PathBuf,
    /// The data directory of the `up` that serves it.
    data: Option<PathBuf>,
}

/// Measures in a folder, and makes the table.
pub fn run(dir: &Path, args: &Args) -> anyhow::Result<String> {
    let (capacity, redundancy) = (CAPACITY << 30, "replica:1".to_owned());
    let shape = Shape { clients: 1, capacity, redundancy, plain_disks: true, ..Shape::for_tests() };
    let mut lab = Lab::start(&dir.join("lab"), &tree::holdfast(), &shape)?;
    lab.add_client_with(2, "three", "replica:3")?;
    let served = Up::in_folder(dir, &format!("{CAPACITY}GiB")).start()?;
    let plain = Subject { dir: dir.join("plain"), data: None };
    fs::create_dir(&plain.dir).context("make the plain directory")?;
    let up = Subject { dir: served.mount().to_owned(), data: Some(served.data().to_owned()) };
    let client = |number| {
        let data = lab.data(&format!("client-{number}"))?.to_owned();
        anyhow::Ok(Subject { dir: lab.mount(number), data: Some(data) })
    };
    let table = measure(dir, args, &[up, plain, client(1)?, client(2)?]);
    served.stop()?;
    lab.down()?;
    table
}

fn measure(dir: &Path, args: &Args, subjects: &[Subject; 4]) -> anyhow::Result<String> {
    let [up, _, one, three] = subjects;
    let rows = args.rows(&ROWS);
    let pair = |mount: &Subject, against: &Subject| {
        let mut command = super::command(dir);
        command.arg("--mount").arg(&mount.dir).arg("--against").arg(&against.dir);
        command.arg("--rounds").arg(args.rounds.to_string());
        super::figures(command.args(rows.iter().flat_map(|row| ["--only", *row])))
    };
    let mut table = String::from("| row | one copy | three copies |\n|---|---|---|\n");
    if !rows.is_empty() {
        let (one, three) = (pair(one, up)?, pair(three, up)?);
        for name in &rows {
            let cells = line([row_of(&one, name)?, row_of(&three, name)?]);
            table.push_str(&cells.with_context(|| format!("the figures lack a part of {name}"))?);
        }
    }
    if args.only.is_empty() || args.only.iter().any(|row| row == GIT_STATUS) {
        let [up_ms, plain_ms, one_ms, three_ms] = git_status(subjects, args.rounds.into())?;
        table.push_str(&format!(
            "| cold `git status` ({up_ms:.0} ms on the local volume, {plain_ms:.0} ms in a plain directory) | {:.2} | {:.2} |\n",
            up_ms / one_ms,
            up_ms / three_ms,
        ));
    }
    Ok(table)
}

/// A row of the table: the speed of each volume of the cluster relative to `up`. The absolute figures of `up` are left out,
/// because the page already has them from another run.
fn line([one, three]: [&Value; 2]) -> Option<String> {
    let ratio = |row: &Value| row["ratio"]["other"].as_f64();
    Some(format!("| `{}` | {:.2} | {:.2} |\n", one["name"].as_str()?, ratio(one)?, ratio(three)?))
}

/// The median time of `git status` in a clone of this tree, in ms, with a new engine and nothing in the kernel's caches.
fn git_status(subjects: &[Subject; 4], rounds: usize) -> anyhow::Result<[f64; 4]> {
    let git = |subject: &Subject, args: &[&str]| {
        shell::read(shell::program("git").current_dir(&subject.dir).args(args))
    };
    let status = |subject: &Subject| git(subject, &["-C", "clone", "status", "--porcelain"]);
    for subject in subjects {
        git(
            subject,
            &["clone", "--quiet", "--depth=1", &format!("file://{}", tree::root().display()), "clone"],
        )?;
    }
    let mut times = [const { Vec::new() }; 4];
    // The first round is not counted: it writes the index anew.
    for round in 0..=rounds {
        for at in (0..subjects.len()).map(|at| (at + round) % subjects.len()) {
            cool(&subjects[at])?;
            let began = Instant::now();
            let changed = status(&subjects[at])?;
            times[at].extend((round > 0).then(|| began.elapsed().as_secs_f64() * 1e3));
            ensure!(changed.is_empty(), "a new clone has changes:\n{changed}");
        }
    }
    Ok(times.map(super::median))
}

fn cool(subject: &Subject) -> anyhow::Result<()> {
    if let Some(data) = &subject.data {
        shell::read(Command::new(tree::holdfast()).args(["client", "upgrade", "--data"]).arg(data))?;
    }
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3").context("drop the kernel's caches")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::line;

    #[test]
    fn every_ratio_is_to_the_speed_of_up() {
        let row = |mount: f64, other: f64| {
            let (median, ratio) = (json!({"mount": mount, "other": other}), json!({"other": mount / other}));
            json!({"name": "create", "unit": "/s", "median": median, "ratio": ratio})
        };
        let (one, three) = (row(9.0, 10.0), row(6.0, 12.0));
        let expected = "| `create` | 0.90 | 0.50 |\n";
        assert_eq!(line([&one, &three]).as_deref(), Some(expected));
        assert_eq!(line([&Value::Null, &three]), None);
        assert_eq!(line([&one, &Value::Null]), None);
    }
}
