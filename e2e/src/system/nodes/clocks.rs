//! Clock skew: the clocks of a cluster differ, and are set while it works. Nothing is lost, and nothing goes that is
//! still used.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use tooling::shell;

use super::{goes_on, target};
use crate::harness::cluster::Lab;
use crate::harness::served;
use crate::harness::wait::until_some;
use crate::system::Run;
use crate::system::crash::Load;

const SERVICE: &str = "metadata-1";

/// How far the service's clock is ahead of the clients', in seconds, one after the other.
const APART: [i64; 4] = [5, -5, 3600, 0];

/// Something is done within this.
const WITHIN: Duration = Duration::from_secs(30);

/// What is in a file that has lost its name.
static KEPT: [u8; 20_000] = [7; 20_000];

/// The case: the metadata service's clock is set, under a client whose engine dies.
pub fn run(run: &Run, lab: &mut Lab) -> anyhow::Result<()> {
    let folder = lab.mount(1).join("clocks");
    fs::create_dir(&folder).context("make a folder")?;
    let mut load = Load::new(&folder, run.seed)?;
    // From its next start on its clock can be set.
    lab.set_clock(SERVICE, 0)?;
    lab.kill(&target(SERVICE)?)?;
    let ((), syncs) = load.run(&folder, |running| {
        for seconds in APART {
            let when = || format!("the service's clock is {seconds} s ahead");
            lab.set_clock(SERVICE, seconds)?;
            goes_on(running).with_context(when)?;
            keeps_unlinked(lab, &folder).with_context(when)?;
            is_ahead(lab, seconds)?;
            goes_on(running).with_context(when)?;
        }
        running.begin();
        Ok(())
    })?;
    println!("nodes: {syncs} syncs while clocks were set");
    load.check().map(|_| ())
}

/// Files that are open and lose their names, right before an engine dies and right after, are there until they are closed.
fn keeps_unlinked(lab: &mut Lab, folder: &Path) -> anyhow::Result<()> {
    let names = ["before", "after"].map(|name| folder.join(name));
    let mut files = Vec::new();
    for name in &names {
        let file =
            File::options().read(true).write(true).create_new(true).open(name).context("make a file")?;
        file.write_all_at(&KEPT, 0).and_then(|()| file.sync_all()).context("write")?;
        files.push(file);
    }
    fs::remove_file(&names[0]).context("unlink")?;
    let engines = served::engines(&lab.home("client-1"));
    engines.last().context("no engine runs")?.kill(WITHIN)?;
    fs::remove_file(&names[1]).context("unlink")?;
    for file in files {
        file.sync_all().context("sync an unlinked file")?;
        let mut bytes = vec![0; KEPT.len()];
        file.read_exact_at(&mut bytes, 0).context("read an unlinked file")?;
        ensure!(bytes == KEPT, "an unlinked file has lost its data");
    }
    Ok(())
}

/// Starts the service again, and looks at what time it logs that.
fn is_ahead(lab: &mut Lab, seconds: i64) -> anyhow::Result<()> {
    const STAMP: &str = "{\"timestamp\":\"";
    let log = lab.home(SERVICE).join("log");
    let old = fs::metadata(&log).context("look at a log")?.len() as usize;
    lab.kill(&target(SERVICE)?)?;
    let told = until_some(WITHIN, "a new line in the log", || {
        let text = fs::read_to_string(&log).context("read a log")?;
        let line = text[old..].lines().rfind(|line| line.starts_with(STAMP));
        Ok(line.map(|line| line[STAMP.len()..].to_string()))
    })?;
    // They are compared as text, which is in the order of time.
    let clock = |ahead: i64| {
        let when = format!("{ahead} seconds");
        shell::read(Command::new("date").args(["--utc", "--date", &when, "+%FT%T"]))
    };
    let (least, most) = (clock(seconds - 2)?, clock(seconds + 2)?);
    ensure!(told > least && told < most, "void: its clock is not {seconds} s ahead: it logs {told}");
    Ok(())
}
