//! `cargo xtask bench`: runs the benchmarks with a release build, and writes the table of docs/reference/benchmarks.md.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use tooling::tree;

mod commits;
mod network;

/// Where the last recorded table stands.
const PAGE: &str = "docs/reference/benchmarks.md";
const FIGURES: &str = "figures";

/// The subjects that can be measured, as columns.
const SUBJECTS: [&str; 5] = ["mount", "plain", "memory", "file", "raw"];

/// Arguments of `bench`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// Write the table into docs/reference/benchmarks.md.
    #[arg(long)]
    pub record: bool,

    /// A directory on the disk to measure. [default: the tests' scratch directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,

    /// Measure only this row. May be repeated.
    #[arg(long, value_name = "ROW", conflicts_with = "record")]
    pub only: Vec<String>,

    /// Compare the commit rate of three metadata replicas with three etcd members instead. Needs Go.
    #[arg(long, conflicts_with = "only")]
    pub commits: bool,

    /// Compare cluster volumes of one and three copies with `holdfast up` instead. Drops the kernel's caches.
    #[arg(long, conflicts_with_all = ["only", "commits"])]
    pub network: bool,
}

/// Builds, measures, prints, records.
pub fn run(args: &Args) -> anyhow::Result<()> {
    tooling::build::release()?;
    let dir = match &args.dir {
        Some(dir) => dir.clone(),
        None => crate::harness::scratch::empty("bench")?,
    };
    if args.commits {
        return tell(args, commits::TABLE, &commits::run(&dir)?);
    }
    if args.network {
        return tell(args, network::TABLE, &network::run(&dir)?);
    }
    let mut command = command(&dir);
    for row in &args.only {
        command.arg("--only").arg(row);
    }
    tell(args, FIGURES, &table(&figures(&mut command)?)?)
}

fn tell(args: &Args, name: &str, table: &str) -> anyhow::Result<()> {
    println!("{table}");
    if args.record {
        let page = tree::root().join(PAGE);
        let text = std::fs::read_to_string(&page).with_context(|| format!("read {PAGE}"))?;
        std::fs::write(&page, replaced(&text, name, table)?).with_context(|| format!("write {PAGE}"))?;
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

/// Of an odd number of rounds.
fn median(mut rounds: Vec<f64>) -> f64 {
    rounds.sort_by(f64::total_cmp);
    rounds[rounds.len() / 2]
}

/// The page with another table between the marks of that name.
fn replaced(page: &str, name: &str, table: &str) -> anyhow::Result<String> {
    let (begin, end) = (format!("<!-- {name} begin -->"), format!("<!-- {name} end -->"));
    let (Some(from), Some(to)) = (page.find(&begin), page.find(&end)) else {
        bail!("{PAGE} has no lines `{begin}` and `{end}`");
    };
    ensure!(from < to, "{PAGE} has its marks in the wrong order");
    Ok(format!("{}{begin}\n{table}{}", &page[..from], &page[to..]))
}

/// The figures in Markdown.
fn table(figures: &Value) -> anyhow::Result<String> {
    let text = |value: &Value, key: &str| -> anyhow::Result<String> {
        value[key].as_str().map(str::to_owned).with_context(|| format!("the figures have no {key}"))
    };
    let machine = &figures["machine"];
    let mut page = format!(
        "Linux {}, {} processors ({}), {} GiB of memory, {}; holdfast {}; medians of {} rounds.\n\n",
        text(machine, "kernel")?,
        machine["processors"],
        text(machine, "processor")?,
        machine["memory_bytes"].as_u64().unwrap_or(0).div_ceil(1 << 30),
        text(machine, "filesystem")?,
        text(figures, "version")?,
        figures["rounds"],
    );
    page.push_str(
        "| row | unit | mount | plain | memory | file | raw | / plain | / memory | / file | goal | holds |\n",
    );
    page.push_str("|---|---|---|---|---|---|---|---|---|---|---|---|\n");
    for row in figures["rows"].as_array().context("the figures have no rows")? {
        let number = |map: &str, key: &str, digits: usize| {
            row[map][key].as_f64().map_or(String::new(), |value| format!("{value:.digits$}"))
        };
        let mut cells =
            vec![format!("{} (`{}`)", text(row, "title")?, text(row, "name")?), text(row, "unit")?];
        cells.extend(SUBJECTS.map(|subject| number("median", subject, 0)));
        cells.extend(["plain", "memory", "file"].map(|subject| number("ratio", subject, 2)));
        cells.push(row["goal"].as_str().unwrap_or("-").to_owned());
        cells.push(
            row["holds"].as_bool().map_or("-", |holds| if holds { "yes" } else { "**no**" }).to_owned(),
        );
        page.push_str(&format!("| {} |\n", cells.join(" | ")));
    }
    for left in figures["left_out"].as_array().context("the figures do not tell what was left out")? {
        page.push_str(&format!("\nLeft out: `{}`: {}.\n", text(left, "row")?, text(left, "why")?));
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::{replaced, table};
    use serde_json::json;

    #[test]
    fn a_table_takes_the_place_of_the_old_one() {
        let page = |table| format!("before\n<!-- a begin -->\n{table}\n<!-- a end -->\nafter\n");
        let new = replaced(&page("old"), "a", "new\n").expect("marks are there");
        assert_eq!(new, page("new"));
        assert_eq!(replaced(&new, "a", "new\n").expect("again"), new);
        assert!(replaced(&new, "b", "new").is_err());
        assert!(replaced("<!-- a end --><!-- a begin -->", "a", "new").is_err());
    }

    #[test]
    fn figures_become_rows_and_what_is_missing_stays_blank() {
        let figures = json!({
            "version": "1", "rounds": 5, "quick": false,
            "machine": {"kernel": "6", "processor": "p", "processors": 2, "memory_bytes": 1 << 30, "filesystem": "ext4"},
            "rows": [{"name": "append", "title": "append", "unit": "µs", "median": {"mount": 300.4, "plain": 100.0},
                      "ratio": {"plain": 0.333}, "goal": "at most 2 times the plain directory", "holds": false}],
            "left_out": [{"row": "sqlite", "why": "it is not installed"}],
        });
        let text = table(&figures).expect("a table");
        assert!(
            text.contains("| append (`append`) | µs | 300 | 100 |  |  |  | 0.33 |  |  | at most 2 times the plain directory | **no** |"),
            "{text}"
        );
        assert!(text.contains("Left out: `sqlite`: it is not installed."), "{text}");
        assert!(table(&json!({})).is_err());
    }
}
