//! Memory use of the whole process tree: idle, after many files were walked, while data streams through.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use random::content;

use super::{Run, Tally, make_tree};
use crate::harness::served::{Served, Up, detach, number};
use crate::harness::wait;

/// The most MiB of each phase.
const IDLE_MIB: u64 = 128;
const WALKED_MIB: u64 = 256;
pub(super) const STREAM_MIB: u64 = 320;
const MANY_MIB: u64 = 320;
const VOLUMES_MIB: u64 = 640;

/// Volumes that are written at one time, and how much each gets.
const VOLUMES: usize = 40;
const VOLUME_BYTES: u64 = 32 << 20;

/// How often memory is looked at.
const LOOK: Duration = Duration::from_millis(200);

/// Bytes that one call writes or reads.
const PIECE: usize = 1 << 20;

/// A program that has started takes more: with less, it was not it that was looked at.
const LEAST: u64 = 1 << 20;

/// Goes through all phases in one mount; only the long run has the last one.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let scratch = run.scratch("memory")?;
    let (files, stream) = run.count((5_000, 512 << 20), (100_000, 4 << 30));
    let mut up = Up::in_folder(&scratch, run.count("3GiB", "16GiB"));
    with_larger_budget(run, tally, &up);
    // The goals are those of a machine with two cores.
    up.args.push("--threads=2".into());
    let mut served = up.start()?;
    phase(tally, "idle", IDLE_MIB, &served, |_| Ok(()))?;
    let tree = up.mount.join("tree");
    make_tree(&tree, files, run.seed)?;
    // What making them left in memory is not what walking them takes.
    served.stop()?;
    served = up.start()?;
    phase(tally, &format!("{files} files walked"), WALKED_MIB, &served, |_| walk(&tree, files))?;
    let name = format!("{} MiB streamed in and out", stream >> 20);
    phase(tally, &name, STREAM_MIB, &served, |mount| stream_through(&mount.join("stream"), stream))?;
    if run.long {
        let many = 1_000_000;
        phase(tally, &format!("{many} files made and walked"), MANY_MIB, &served, |mount| {
            make_empty(&mount.join("many"), many)?;
            walk(&mount.join("many"), many)
        })?;
    }
    served.stop()?;
    up.fsck()?;
    volumes(tally, &up, &scratch)
}

/// The flags reach the engine, and the buffers of a large budget are returned when it is idle.
fn with_larger_budget(run: &Run, tally: &mut Tally, up: &Up) {
    tally.test("memory", "--threads and --memory size the engine", || {
        let mut up = up.clone();
        up.args.extend(["--threads=16".into(), "--memory=2080MiB".into()]);
        let served = up.start()?;
        let status = served.status()?;
        let fields = ["/sizing/threads", "/sizing/memory_budget_bytes", "/memory/writes_bytes"];
        let found = fields.map(|field| number(&status, field).ok());
        ensure!(found == [16, 2080 << 20, 640 << 20].map(Some), "{fields:?} are {found:?}");
        // The allocator takes ten seconds.
        if run.size(false, true, true) {
            let paths: Vec<_> = (0..16).map(|n| served.mount().join(format!("burst-{n}"))).collect();
            std::thread::scope(|scope| {
                let writers: Vec<_> =
                    paths.iter().map(|path| scope.spawn(|| stream_through(path, 64 << 20))).collect();
                writers.into_iter().try_for_each(|one| one.join().expect("a writer returns its errors"))
            })?;
            wait::pausing(LOOK).until(
                Duration::from_secs(120),
                "the idle engine to return its buffers",
                || Ok(of_tree(served.pid())? <= IDLE_MIB << 20),
            )?;
        }
        served.stop().map(drop)
    });
}

/// Many mounts at full speed take no more than a few.
fn volumes(tally: &mut Tally, up: &Up, scratch: &Path) -> anyhow::Result<()> {
    let mut up = up.clone();
    let mounts: Vec<PathBuf> = (0..VOLUMES).map(|n| scratch.join(format!("volume-{n}"))).collect();
    for (n, mount) in mounts.iter().enumerate() {
        fs::create_dir_all(mount).context("make a mount point")?;
        up.args.extend(["--mount".into(), format!("volume-{n}={}", mount.display())]);
    }
    let written = write_at_once(tally, &up, &mounts);
    // Those of a failed one are left behind.
    mounts.iter().for_each(|mount| detach(mount));
    written
}

fn write_at_once(tally: &mut Tally, up: &Up, mounts: &[PathBuf]) -> anyhow::Result<()> {
    let served = up.start()?;
    let name = format!("{VOLUMES} volumes written at once");
    phase(tally, &name, VOLUMES_MIB, &served, |_| {
        std::thread::scope(|scope| {
            let write = |mount: &PathBuf| stream_through(&mount.join("stream"), VOLUME_BYTES);
            let writers: Vec<_> = mounts.iter().map(|mount| scope.spawn(move || write(mount))).collect();
            writers.into_iter().try_for_each(|one| one.join().expect("a writer returns its errors"))
        })
    })?;
    served.stop()?;
    up.fsck()
}

/// The most memory that there is while `work` runs and right after it.
fn phase(
    tally: &mut Tally,
    name: &str,
    most_mib: u64,
    served: &Served,
    work: impl FnOnce(&Path) -> anyhow::Result<()> + Send,
) -> anyhow::Result<()> {
    let pid = served.pid();
    let mount = served.mount().to_owned();
    let ended = AtomicBool::new(false);
    let most = std::thread::scope(|scope| -> anyhow::Result<u64> {
        let worker = scope.spawn(|| {
            let done = work(&mount);
            ended.store(true, Ordering::Release);
            done
        });
        let mut most = 0;
        while !ended.load(Ordering::Acquire) {
            most = most.max(of_tree(pid)?);
            std::thread::sleep(LOOK);
        }
        worker.join().expect("the worker returns its errors").with_context(|| name.to_owned())?;
        Ok(most.max(of_tree(pid)?))
    })?;
    ensure!(most > LEAST, "void: process {pid} has {most} bytes");
    let mib = most.div_ceil(1 << 20);
    let right = mib <= most_mib;
    println!("memory: {name}: {mib} MiB of at most {most_mib}{}", if right { "" } else { " WRONG" });
    if right {
        tally.passed += 1;
    } else {
        tally.fail(name, format!("{mib} MiB of at most {most_mib}"));
    }
    Ok(())
}

/// Bytes of a process and its descendants: the proportional share of what they have mapped (proc_pid_smaps(5)), and each
/// memory file once, mapped or not.
pub(super) fn of_tree(root: u32) -> anyhow::Result<u64> {
    let mut bytes = 0;
    // By inode: one that several have open has another length at each look.
    let mut files = BTreeMap::new();
    let mut next = vec![root];
    while let Some(pid) = next.pop() {
        let proc = format!("/proc/{pid}");
        let smaps = match fs::read_to_string(format!("{proc}/smaps")) {
            Ok(smaps) => smaps,
            // A child that ends has no memory any more.
            Err(_) if pid != root => continue,
            Err(error) => return Err(error).context("read the maps of the process"),
        };
        bytes += mapped(&smaps);
        for entry in fs::read_dir(format!("{proc}/fd")).into_iter().flatten().flatten() {
            let is_memory = fs::read_link(entry.path())
                .is_ok_and(|to| to.as_os_str().as_encoded_bytes().starts_with(b"/memfd:"));
            if let (true, Ok(meta)) = (is_memory, fs::metadata(entry.path())) {
                files.insert(meta.ino(), meta.blocks() * 512);
            }
        }
        for task in fs::read_dir(format!("{proc}/task")).into_iter().flatten().flatten() {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            next.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        }
    }
    Ok(bytes + files.values().sum::<u64>())
}

/// The sum of the proportional shares of an `smaps` file, memory files left out.
fn mapped(smaps: &str) -> u64 {
    let mut is_memory_file = false;
    let mut kib = 0;
    for line in smaps.lines() {
        match line.split_once(':') {
            Some(("Pss", value)) if !is_memory_file => {
                kib += value.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0);
            }
            // A mapping begins with its addresses.
            _ if line.split(' ').next().is_some_and(|first| first.contains('-')) => {
                is_memory_file = line.contains("/memfd:");
            }
            _ => {}
        }
    }
    kib * 1024
}

/// Looks at every file below `root`, of which there are at least `least`.
fn walk(root: &Path, least: u64) -> anyhow::Result<()> {
    let mut folders = vec![root.to_owned()];
    let mut files = 0;
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))? {
            let path = entry.context("read an entry")?.path();
            let meta = fs::symlink_metadata(&path).with_context(|| format!("look at {}", path.display()))?;
            files += u64::from(meta.is_file());
            if meta.is_dir() {
                folders.push(path);
            }
        }
    }
    ensure!(files >= least, "there are {files} files, not {least}");
    Ok(())
}

fn make_empty(root: &Path, files: u64) -> anyhow::Result<()> {
    for number in 0..files {
        let folder = root.join((number / 1000).to_string());
        if number % 1000 == 0 {
            fs::create_dir_all(&folder).context("make a folder")?;
        }
        File::create(folder.join(number.to_string())).context("make a file")?;
    }
    Ok(())
}

/// Writes, syncs, reads and removes a file of `bytes`.
fn stream_through(path: &Path, bytes: u64) -> anyhow::Result<()> {
    let piece = content(7, PIECE);
    let mut file = File::create(path).context("make a file")?;
    for _ in 0..bytes / PIECE as u64 {
        file.write_all(&piece).context("write")?;
    }
    file.sync_all().context("sync")?;
    drop(file);
    let file = File::open(path).context("open")?;
    // Else the kernel answers from its cache, and nothing streams.
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).context("drop the kernel's cache")?;
    let mut read = vec![0; PIECE];
    for number in 0..bytes / PIECE as u64 {
        (&file).read_exact(&mut read).context("read")?;
        ensure!(read == piece, "MiB {number} differs");
    }
    fs::remove_file(path).context("remove it")
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Write};
    use std::process::{Command, Stdio};

    use rustix::fs::{MemfdFlags, memfd_create};

    use super::{mapped, of_tree};

    #[test]
    fn memory_files_are_not_counted_with_what_is_mapped() {
        let smaps = "7f00-7f10 rw-p 00000000 00:00 0\nRss: 8 kB\nPss:  12 kB\nPss_Dirty: 4 kB\n\
                     7f20-7f30 rw-s 00000000 00:01 7 /memfd:arena (deleted)\nPss: 100 kB\n\
                     7f40-7f50 r-xp 00000000 08:01 9 /bin/a:b-c\nPss: 5 kB\nVmFlags: rd ex\n";
        assert_eq!(mapped(smaps), 17 * 1024);
    }

    #[test]
    fn memory_that_is_taken_is_seen_in_maps_and_in_memory_files() {
        const TAKEN: u64 = 32 << 20;
        // Not this process: other tests take and free memory in it.
        let mut file = File::from(memfd_create("test", MemfdFlags::CLOEXEC).expect("a memory file"));
        let mut dd = Command::new("dd");
        dd.args(["if=/dev/zero", "count=1", "iflag=fullblock", &format!("bs={TAKEN}")]);
        dd.stdout(Stdio::piped()).stderr(file.try_clone().expect("dup"));
        let mut dd = dd.spawn().expect("dd starts");
        // It has filled its buffer, and waits for the pipe.
        dd.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it writes");
        let mapped = of_tree(dd.id()).expect("it runs");
        file.write_all(&vec![1; TAKEN as usize]).expect("written");
        let filled = of_tree(dd.id()).expect("it runs");
        dd.kill().and_then(|()| dd.wait()).expect("it ends");
        assert_eq!([mapped / TAKEN, filled / TAKEN], [1, 2], "{mapped} became {filled}");
    }
}
