//! The processor time, disk reads and memory of processes, from `/proc`.

use std::collections::BTreeMap;
use std::fs;

use anyhow::Context;

/// The unit of times in `/proc`, which is the same on every architecture that Holdfast supports.
const TICKS_PER_SECOND: f64 = 100.0;

fn read(path: &str) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("read {path}"))
}

/// The parts of a `stat` file that are used here.
#[derive(PartialEq, Debug)]
struct Stat {
    parent: u32,
    seconds: f64,
}

fn parse_stat(text: &str) -> Option<Stat> {
    let (_, rest) = text.rsplit_once(") ")?;
    let number = |index: usize| rest.split(' ').nth(index)?.parse::<u64>().ok();
    let seconds = (number(11)? + number(12)?) as f64 / TICKS_PER_SECOND;
    Some(Stat { parent: number(1)? as u32, seconds })
}

/// The processes or threads in a directory of `/proc`, by their IDs.
fn stats(dir: &str) -> impl Iterator<Item = (u32, Stat)> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        Some((id, parse_stat(&fs::read_to_string(entry.path().join("stat")).ok()?)?))
    })
}

/// A process and its children.
pub fn family(pid: u32) -> Vec<u32> {
    stats("/proc").filter(|(id, stat)| *id == pid || stat.parent == pid).map(|(id, _)| id).collect()
}

/// The user and system time of processes, in seconds.
pub fn processor_seconds(pids: &[u32]) -> anyhow::Result<f64> {
    let of = |pid| Ok(parse_stat(&read(&format!("/proc/{pid}/stat"))?).context("parse a stat file")?.seconds);
    pids.iter().map(of).sum()
}

/// The processor time of each thread of some processes, in seconds.
pub fn thread_seconds(pids: &[u32]) -> BTreeMap<u32, f64> {
    let threads = pids.iter().flat_map(|pid| stats(&format!("/proc/{pid}/task")));
    threads.map(|(id, stat)| (id, stat.seconds)).collect()
}

/// The sum of a field such as `RssAnon: 12 kB` in a file of each process.
fn sum(pids: &[u32], file: &str, field: &str) -> anyhow::Result<u64> {
    let of = |pid| {
        let text = read(&format!("/proc/{pid}/{file}"))?;
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        value.and_then(|value| value.parse::<u64>().ok()).with_context(|| format!("find {field} in {file}"))
    };
    pids.iter().map(of).sum()
}

/// The bytes that block devices have read for processes and for their finished children.
pub fn disk_read_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    sum(pids, "io", "read_bytes:")
}

/// The same for writes.
pub fn disk_written_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    sum(pids, "io", "write_bytes:")
}

/// The resident memory of processes, without the pages of their binaries.
pub fn memory_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    Ok((sum(pids, "status", "RssAnon:")? + sum(pids, "status", "RssShmem:")?) << 10)
}

#[cfg(test)]
mod tests {
    use super::{Stat, parse_stat};

    #[test]
    fn a_name_may_contain_spaces_and_parentheses() {
        let stat = parse_stat("7 (a) b) S 3 7 7 0 -1 4194304 90 0 0 0 120 30 5 6 20 0 1");
        assert_eq!(stat, Some(Stat { parent: 3, seconds: 1.5 }));
        assert_eq!(parse_stat("7 (a) S 3"), None);
    }
}
