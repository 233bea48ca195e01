//! `cargo xtask bench`: runs the benchmarks with a release build, and records their tables. See e2e/benchmarks/README.md.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use clap::builder::{PossibleValue, PossibleValuesParser};
use serde_json::Value;
use tooling::tree;

mod bucket;
mod commits;
mod data_path;
mod default_shape;
mod network;
mod nfs;
pub mod pages;
mod policies;
mod shared;
mod snapshots;

/// The name of the table of `holdfast bench`.
const FIGURES: &str = "figures";

/// The subjects that can be measured, as columns.
const SUBJECTS: [&str; 5] = ["mount", "plain", "memory", "file", "raw"];

/// The default of `--rounds`, as in `holdfast bench`.
const ROUNDS: u16 = 6;

/// Arguments of `bench`.
#[derive(clap::Args, Clone, Debug)]
#[command(group = clap::ArgGroup::new("grouped").args(["shared", "data_path"]))]
pub struct Args {
    /// Write the table into docs/reference/benchmarks.md and e2e/benchmarks/README.md.
    #[arg(long)]
    pub record: bool,

    /// A directory on the disk to measure. [default: the tests' scratch directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Measure only this row. May be repeated. --network also has the row git-status.
    #[arg(long, value_name = "ROW", conflicts_with = "record")]
    pub only: Vec<String>,

    /// The number of rounds of each row; a figure is their median.
    #[arg(long, value_name = "N", default_value_t = ROUNDS, conflicts_with = "commits")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub rounds: u16,

    /// Compare the commit rate of three metadata replicas with three etcd members instead. Needs Go.
    #[arg(long, conflicts_with = "only")]
    pub commits: bool,

    /// Compare cluster volumes of one and three copies with `holdfast up` instead, then measure the default shape. Drops the
    /// kernel's caches.
    #[arg(long, conflicts_with = "commits")]
    pub network: bool,

    /// Measure only the chart's default shape: three metadata replicas, three agents and three copies.
    ///
    /// It is compared with a plain directory, with one bare metadata commit, and with the same cluster of the binary in
    /// HOLDFAST_OLD_BINARY, if that is set.
    #[arg(long, conflicts_with = "commits")]
    pub default_shape: bool,

    /// Measure shared volumes instead: against exclusive volumes, an older binary and JuiceFS.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape"])]
    pub shared: bool,

    /// Measure the cost of snapshots and clones instead.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "shared", "only"])]
    pub snapshots: bool,

    /// Measure erasure coding, compression and encryption instead. Needs the package libisal2.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "shared", "snapshots", "only"])]
    pub policies: bool,

    /// Measure uploads to and reads from an S3 server instead. Needs Go and curl.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "shared", "snapshots", "policies", "only"])]
    pub bucket: bool,

    /// Measure streams through the NFS gateway instead, beside a shared mount and NFS-Ganesha.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "shared", "snapshots", "policies", "bucket", "only"])]
    pub nfs: bool,

    /// Removed: the comparison of io_uring with epoll on sockets. Prints where to find its conclusion.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "shared", "snapshots", "policies", "bucket", "nfs", "only", "record"])]
    pub sockets: bool,

    /// Measure the data path instead: many readers, aged files, fio, delay, threads and slow parts.
    #[arg(long, conflicts_with_all = ["commits", "network", "default_shape", "snapshots", "policies", "bucket", "nfs", "sockets"])]
    pub data_path: bool,

    /// With --data-path, use small sizes. The figures show only that everything works.
    #[arg(long, requires = "data_path", conflicts_with_all = ["record", "shared"])]
    pub quick: bool,

    /// Measure only this table. The first five belong to --shared, and the others to --data-path. May be repeated.
    #[arg(long, requires = "grouped")]
    #[arg(value_parser = PossibleValuesParser::new(names::<shared::Group>().chain(names::<data_path::Group>())))]
    pub group: Vec<String>,

    /// With --shared or --data-path, the older `holdfast` binary to compare with. [default: HOLDFAST_OLD_BINARY]
    #[arg(long, value_name = "FILE", requires = "grouped")]
    pub old_binary: Option<PathBuf>,

    /// With --shared, --data-path or --bucket, the `juicefs` binary to compare with. Needs redis-server.
    #[arg(long, value_name = "FILE")]
    pub juicefs: Option<PathBuf>,
}

impl Args {
    /// The rows of `holdfast bench` that `--only` names, or else the defaults.
    fn rows<'a>(&'a self, defaults: &[&'a str]) -> Vec<&'a str> {
        if self.only.is_empty() {
            return defaults.to_vec();
        }
        self.only.iter().map(String::as_str).filter(|row| *row != network::GIT_STATUS).collect()
    }

    /// The groups of one mode that `--group` names, or else all of them.
    fn groups<Group: ValueEnum + 'static>(&self) -> anyhow::Result<Vec<Group>> {
        if self.group.is_empty() {
            return Ok(Group::value_variants().to_vec());
        }
        let known = Vec::from_iter(names::<Group>().map(|value| value.get_name().to_owned())).join(", ");
        let parse = |name: &String| {
            Group::from_str(name, false)
                .ok()
                .with_context(|| format!("this mode has no group {name}; choose from {known}"))
        };
        self.group.iter().map(parse).collect()
    }

    /// The absolute path of the older binary, if there is one.
    fn old_binary(&self) -> anyhow::Result<Option<PathBuf>> {
        self.old_binary.as_deref().map_or_else(default_shape::old_binary, |path| find(path).map(Some))
    }

    /// The same for JuiceFS.
    fn juicefs(&self) -> anyhow::Result<Option<PathBuf>> {
        self.juicefs.as_deref().map(find).transpose()
    }
}

fn names<Group: ValueEnum + 'static>() -> impl Iterator<Item = PossibleValue> {
    Group::value_variants().iter().filter_map(Group::to_possible_value)
}

fn find(path: &Path) -> anyhow::Result<PathBuf> {
    std::fs::canonicalize(path).with_context(|| format!("find {}", path.display()))
}

/// Builds, measures, prints, records.
pub fn run(args: &Args) -> anyhow::Result<()> {
    if args.sockets {
        println!(
            "The comparison of io_uring with epoll has been removed. Its conclusion is in docs/design/scale.md, \
             under \"Network I/O through io_uring\"."
        );
        return Ok(());
    }
    tooling::build::pinned_release()?;
    let _turn = tooling::turn::take(tooling::turn::Need::Machine, "bench")?;
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        None => crate::harness::scratch::empty("bench")?,
    };
    if args.commits {
        return tell(args, commits::TABLE, &commits::run(&dir)?);
    }
    if args.shared {
        return shared::run(&dir, args);
    }
    if args.data_path {
        return data_path::run(&dir, args);
    }
    if args.bucket {
        return tell(args, "bucket", &bucket::run(&dir, args.rounds.into(), args.juicefs.as_deref())?);
    }
    if args.nfs {
        return tell(args, "nfs", &nfs::run(&dir, args.rounds.into())?);
    }
    if args.policies {
        return tell(args, "policies", &policies::run(&dir, args.rounds.into())?);
    }
    if args.snapshots {
        return tell(args, "snapshots", &snapshots::run(&dir, args.rounds.into())?);
    }
    if args.network || args.default_shape {
        let old = default_shape::old_binary()?;
        if !args.default_shape {
            tell(args, network::TABLE, &network::run(&dir, args)?)?;
        }
        let rows = args.rows(&default_shape::ROWS);
        if rows.is_empty() {
            ensure!(!args.default_shape, "the default shape has no row git-status; use --network alone");
            return Ok(());
        }
        let table = default_shape::run(&dir, &rows, args.rounds, old.as_deref())?;
        return tell(args, default_shape::TABLE, &table);
    }
    let mut command = command(&dir);
    command.arg("--rounds").arg(args.rounds.to_string());
    for row in &args.only {
        command.arg("--only").arg(row);
    }
    tell(args, FIGURES, &table(&figures(&mut command)?)?)
}

fn tell(args: &Args, name: &str, table: &str) -> anyhow::Result<()> {
    println!("{table}");
    if args.record {
        pages::record(name, table)?;
    }
    Ok(())
}

/// `holdfast bench --json` of the release build.
pub fn command(dir: &Path) -> Command {
    let mut command = Command::new(tree::holdfast());
    command.args(["bench", "--json", "--dir"]).arg(dir);
    command
}

/// What it prints, with its progress shown.
pub fn figures(command: &mut Command) -> anyhow::Result<Value> {
    let output =
        command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().context("start holdfast bench")?;
    ensure!(output.status.success(), "holdfast bench failed: {}", output.status);
    serde_json::from_slice(&output.stdout).context("read the figures")
}

/// The row of that name in the output of `holdfast bench --json`. The error says why the row was skipped.
fn row_of<'a>(figures: &'a Value, name: &str) -> anyhow::Result<&'a Value> {
    let find = |list: &str, key: &str| figures[list].as_array()?.iter().find(|row| row[key] == name);
    find("rows", "name").with_context(|| {
        let why = find("left_out", "row").and_then(|row| row["why"].as_str());
        format!("holdfast bench did not measure {name}: {}", why.unwrap_or("it gave no reason"))
    })
}

/// The median of at least one round.
fn median(rounds: Vec<f64>) -> f64 {
    ::bench::median(&rounds).expect("there is at least one round")
}

/// The figures in Markdown.
fn table(figures: &Value) -> anyhow::Result<String> {
    let text = |value: &Value, key: &str| -> anyhow::Result<String> {
        value[key].as_str().map(str::to_owned).with_context(|| format!("the figures have no {key}"))
    };
    let machine = &figures["machine"];
    let mut page = format!(
        "Linux {}, {} processors ({}), {} GiB of memory, {}; medians of {} rounds.\n\n",
        text(machine, "kernel")?,
        machine["processors"],
        text(machine, "processor")?,
        machine["memory_bytes"].as_u64().unwrap_or(0).div_ceil(1 << 30),
        text(machine, "filesystem")?,
        figures["rounds"],
    );
    page.push_str(
        "| row | unit | mount | plain | memory | file | raw | / plain | / memory | / file | goal | holds |\n",
    );
    page.push_str("|---|---|---|---|---|---|---|---|---|---|---|---|\n");
    for row in figures["rows"].as_array().context("the figures have no rows")? {
        let (name, unit) = (text(row, "name")?, text(row, "unit")?);
        let mut cells = vec![format!("{} (`{name}`)", text(row, "title")?), unit.clone()];
        cells.extend(numbers(row));
        cells.push(row["goal"].as_str().unwrap_or("-").to_owned());
        cells.push(
            row["holds"].as_bool().map_or("-", |holds| if holds { "yes" } else { "**no**" }).to_owned(),
        );
        page.push_str(&format!("| {} |\n", cells.join(" | ")));
        if let Some(p99) = row.get("p99") {
            page.push_str(&format!("| `{name}`, p99 | {unit} | {} | - | - |\n", numbers(p99).join(" | ")));
        }
    }
    for left in figures["left_out"].as_array().context("the figures do not tell what was left out")? {
        page.push_str(&format!("\nLeft out: `{}`: {}.\n", text(left, "row")?, text(left, "why")?));
    }
    Ok(page)
}

/// The cells with the medians and ratios of a row or of its p99.
fn numbers(row: &Value) -> Vec<String> {
    let number = |map: &str, key: &str, digits: usize| {
        row[map][key].as_f64().map_or(String::new(), |value| format!("{value:.digits$}"))
    };
    let mut cells = SUBJECTS.map(|subject| number("median", subject, 0)).to_vec();
    cells.extend(["plain", "memory", "file"].map(|subject| number("ratio", subject, 2)));
    cells
}

#[cfg(test)]
mod tests {
    use super::{median, row_of, table};
    use serde_json::json;

    #[test]
    fn any_number_of_rounds_has_a_median() {
        assert_eq!(median(vec![7.0]), 7.0);
        assert_eq!(median(vec![9.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![100.0, 1.0, 4.0, 2.0]), 3.0);
    }

    #[test]
    fn figures_become_rows_and_what_is_missing_stays_blank() {
        let figures = json!({
            "rounds": 5, "quick": false,
            "machine": {"kernel": "6", "processor": "p", "processors": 2, "memory_bytes": 1 << 30, "filesystem": "ext4"},
            "rows": [{"name": "append", "title": "append", "unit": "µs", "median": {"mount": 300.4, "plain": 100.0},
                      "ratio": {"plain": 0.333}, "goal": "at most 2 times the plain directory", "holds": false,
                      "p99": {"median": {"mount": 900.0, "plain": 200.0}, "ratio": {"plain": 0.222}}}],
            "left_out": [{"row": "sqlite", "why": "it is not installed"}],
        });
        let text = table(&figures).expect("a table");
        assert!(
            text.contains("| append (`append`) | µs | 300 | 100 |  |  |  | 0.33 |  |  | at most 2 times the plain directory | **no** |"),
            "{text}"
        );
        assert!(text.contains("Left out: `sqlite`: it is not installed."), "{text}");
        assert!(text.contains("| `append`, p99 | µs | 900 | 200 |  |  |  | 0.22 |  |  | - | - |"), "{text}");
        assert_eq!(row_of(&figures, "append").expect("measured")["unit"], "µs");
        assert!(
            row_of(&figures, "sqlite").expect_err("skipped").to_string().ends_with("it is not installed")
        );
        assert!(table(&json!({})).is_err());
    }
}
