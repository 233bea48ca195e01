//! Many at once in one tree: files that are replaced under readers, names that move or come and go, trees that are removed under
//! find(1). No call may take long, and none may meet ESTALE or what was there before.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use anyhow::{Context, bail, ensure};
use random::{Random, content};

use super::{Args, Longest, each, folder, work::done};

impl Longest {
    /// Runs a program that prints a line for each file, and times each of these steps. Returns its error messages.
    fn time_lines(&self, program: &str, path: &Path, args: &[&str]) -> anyhow::Result<Vec<String>> {
        let (output, input) = std::io::pipe().context("make a pipe")?;
        let child = (Command::new("stdbuf").args(["-oL", program]).arg(path).args(args))
            .stdout(input.try_clone().context("copy a pipe")?)
            .stderr(input)
            .spawn();
        let mut child = child.with_context(|| format!("start {program}"))?;
        let (mut lines, mut errors) = (BufReader::new(output).lines(), Vec::new());
        let mut any = false;
        while let Some(line) = self.time(|| lines.next().transpose()).context("read from a pipe")? {
            any = true;
            errors.extend(line.starts_with(&format!("{program}: ")).then_some(line));
        }
        let status = child.wait().with_context(|| format!("wait for {program}"))?;
        ensure!(any && (status.success() || !errors.is_empty()), "{program} ended with {status}");
        Ok(errors)
    }
}

/// One writer replaces a file again and again, and readers on all mounts see whole ones, none older than when they began.
pub fn replaced(args: &Args) -> anyhow::Result<()> {
    const READERS: usize = 8;
    let dirs = folder(args, "replaced")?;
    let versions = args.repeats(100, 100..=10_000);
    let (written, longest, failed) = (AtomicU64::new(0), Longest::default(), AtomicBool::new(false));
    let bytes = |version: u64| {
        let mut bytes = version.to_le_bytes().to_vec();
        bytes.extend(content(version, (version * 977 % 50_000) as usize));
        bytes
    };
    fs::write(dirs[0].join("file"), bytes(0)).context("write the first version")?;
    let write = |version: u64| {
        let dir = &dirs[version as usize % dirs.len()];
        longest.time(|| fs::write(dir.join("next"), bytes(version))).context("write a version")?;
        longest.time(|| fs::rename(dir.join("next"), dir.join("file"))).context("replace the file")?;
        written.store(version, Ordering::Release);
        anyhow::Ok(())
    };
    let read = |dir: &Path| {
        let least = written.load(Ordering::Acquire);
        let found = longest.time(|| fs::read(dir.join("file"))).context("read the file")?;
        let version = found.first_chunk::<8>().map(|head| u64::from_le_bytes(*head));
        let version = version.with_context(|| format!("a file of {} bytes is torn", found.len()))?;
        ensure!(version >= least, "version {version} is shown, and {least} was there before");
        ensure!(found == bytes(version), "version {version} is torn");
        anyhow::Ok(())
    };
    each(0..READERS + 1, |worker| {
        let done = match worker {
            0 => (1..=versions).try_for_each(write),
            reader => loop {
                if written.load(Ordering::Acquire) == versions || failed.load(Ordering::Acquire) {
                    break Ok(());
                }
                if let Err(error) = read(&dirs[reader % dirs.len()]) {
                    break Err(error);
                }
            },
        };
        failed.fetch_or(done.is_err(), Ordering::AcqRel);
        done
    })?;
    let longest = longest.check(args)?;
    done(&dirs, &format!("{versions} versions under {READERS} readers, no call longer than {longest} ms"))
}

/// What moves in [`renamed`]: few, so that callers meet. Each second one is a directory with a file in it.
const ITEMS: usize = 8;

/// Where each may be: under two names in each of two directories.
const PLACES: usize = 4;

fn is_dir(item: usize) -> bool {
    item % 2 == 1
}

fn place_of(dir: &Path, item: usize, place: usize) -> PathBuf {
    dir.join(format!("{}/{item}-{}", place / 2, place % 2))
}

/// The file that has an item's number in it.
fn file_of(dir: &Path, item: usize, place: usize) -> PathBuf {
    let path = place_of(dir, item, place);
    if is_dir(item) { path.join("file") } else { path }
}

/// Files and directories move from all mounts at once, under readers: each is always in one place, and of two callers that take it
/// from there one succeeds.
pub fn renamed(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "renamed")?;
    let (movers, moves) = (2 * dirs.len(), args.repeats(100, 200..=25_000));
    for item in 0..ITEMS {
        let file = file_of(&dirs[0], item, 0);
        fs::create_dir_all(file.parent().context("it lies in a folder")?).context("make a directory")?;
        fs::write(file, item.to_string()).context("make a file")?;
    }
    fs::create_dir(dirs[0].join("1")).context("make a directory")?;
    // How often callers were told that an item has come to each place, less how often that it has left.
    let balance: [[AtomicI64; PLACES]; ITEMS] = Default::default();
    balance.iter().for_each(|places| places[0].store(1, Ordering::Relaxed));
    let (longest, moved) = (Longest::default(), AtomicU64::new(0));
    // Across a failover less is promised of directories: see docs/reference/semantics.md.
    let is_exact = |item: usize| !(args.patient && is_dir(item));
    each(0..movers, |mover| {
        let (dir, mut random) = (&dirs[mover % dirs.len()], Random::new(args.seed + mover as u64));
        for _ in 0..moves {
            let mut below = |end: usize| random.below(end as u64) as usize;
            let (item, from) = (below(ITEMS), below(PLACES));
            let to = (from + 1 + below(PLACES - 1)) % PLACES;
            match longest.time(|| fs::rename(place_of(dir, item, from), place_of(dir, item, to))) {
                Ok(()) => {
                    balance[item][from].fetch_sub(1, Ordering::Relaxed);
                    balance[item][to].fetch_add(1, Ordering::Relaxed);
                    moved.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error).with_context(|| format!("rename item {item}")),
            }
            match longest.time(|| fs::read_to_string(file_of(dir, item, to))) {
                Ok(text) => ensure!(text == item.to_string(), "item {item} has {text:?} in it"),
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error).with_context(|| format!("read item {item}")),
            }
        }
        Ok(())
    })?;
    for (dir, item) in dirs.iter().flat_map(|dir| (0..ITEMS).map(move |item| (dir, item))) {
        let found: [i64; PLACES] = std::array::from_fn(|place| file_of(dir, item, place).exists().into());
        let told = balance[item].each_ref().map(|count| count.load(Ordering::Relaxed));
        ensure!(found.iter().sum::<i64>() == 1, "item {item} is in the places {found:?}");
        ensure!(
            !is_exact(item) || found == told,
            "item {item} is in {found:?}, and callers were told {told:?}"
        );
    }
    let (moved, longest) = (moved.into_inner(), longest.check(args)?);
    ensure!(moved > 0, "void: nothing was moved");
    let all = moves * movers as u64;
    done(&dirs, &format!("{moved} of {all} renames moved something, no call longer than {longest} ms"))
}

/// All mounts open one name with `O_CREAT` and remove it, as programs do with a lock file, or move a written file there: each open
/// succeeds, and `O_TRUNC` leaves nothing.
pub fn created(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "created")?;
    let (creators, opens) = (2 * dirs.len(), args.repeats(500, 100..=5_000));
    let longest = Longest::default();
    each(0..creators, |creator| {
        let path = dirs[creator % dirs.len()].join("file");
        let written = path.with_file_name(creator.to_string());
        (0..opens).try_for_each(|round| {
            if round % 4 == 0 {
                longest.time(|| fs::write(&written, "text")).context("write a file")?;
                longest.time(|| fs::rename(&written, &path)).context("move a file")?;
            }
            let file = longest.time(|| File::create(&path)).context("open with O_CREAT")?;
            ensure!(file.metadata().context("fstat")?.len() == 0, "O_TRUNC has left bytes");
            match longest.time(|| fs::remove_file(&path)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                removed => removed.context("remove the file"),
            }
        })
    })?;
    let (all, longest) = (opens * creators as u64, longest.check(args)?);
    done(&dirs, &format!("{all} opens of a name that comes and goes, no call longer than {longest} ms"))
}

/// Trees are made and removed by one mount while the others walk through them.
pub fn removed(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "removed")?;
    let trees = args.repeats(2_000, 5..=500);
    let (ended, longest) = (AtomicBool::new(false), Longest::default());
    let make_and_remove = |number: u64| {
        let tree = dirs[0].join(format!("tree-{}", number % 3));
        for dir in 0..6 {
            let dir = tree.join(format!("{dir}/deep"));
            longest.time(|| fs::create_dir_all(&dir)).context("make directories")?;
            (0..6)
                .try_for_each(|file| longest.time(|| File::create(dir.join(file.to_string()))).map(drop))
                .context("make files")?;
        }
        let errors = longest.time_lines("rm", &tree, &["-rfv"])?;
        ensure!(errors.is_empty() && !tree.exists(), "a tree is left: {errors:?}");
        Ok(())
    };
    let walks = AtomicU64::new(0);
    each(0..dirs.len().max(2), |client| {
        if client == 0 {
            let done = (0..trees).try_for_each(make_and_remove);
            ended.store(true, Ordering::Release);
            return done;
        }
        while !ended.load(Ordering::Acquire) {
            let errors = longest.time_lines("find", &dirs[client % dirs.len()], &["-printf", "%s\\n"])?;
            if let Some(error) = errors.iter().find(|error| !error.contains("No such file or directory")) {
                bail!("{error}");
            }
            walks.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    })?;
    let (walks, longest) = (walks.into_inner(), longest.check(args)?);
    done(
        &dirs,
        &format!("{trees} trees removed under {walks} walks of find, no step longer than {longest} ms"),
    )
}
