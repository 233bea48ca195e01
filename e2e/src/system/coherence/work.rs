//! What several nodes do with one tree: append to a log, deliver mail, and build a program.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tooling::shell;

use super::{Args, Longest, each, folder};

/// Writers on each mount.
const WRITERS: usize = 2;

/// Appends of each writer to one log: none may be lost, torn or there twice.
pub fn records(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "records")?;
    let count = args.repeats(50, 100..=20_000) as usize;
    let record =
        |writer: usize, number: usize| format!("{writer} {number} {}\n", "x".repeat(number * 37 % 3000));
    let (writers, longest) = (dirs.len() * WRITERS, Longest::default());
    each(0..writers, |writer| {
        let path = dirs[writer % dirs.len()].join("log");
        let mut log = File::options().append(true).create(true).open(path).context("open the log")?;
        for number in 0..count {
            let record = record(writer, number);
            let len = longest.time(|| log.write(record.as_bytes()));
            let len = len.with_context(|| format!("append record {number}"))?;
            ensure!(len == record.len(), "record {number} was written in part");
        }
        Ok(())
    })?;
    for dir in &dirs {
        let mut next = vec![0; writers];
        for line in fs::read_to_string(dir.join("log"))?.split_inclusive('\n') {
            let writer: usize =
                line.split(' ').next().unwrap_or_default().parse().context("a record is torn")?;
            ensure!(line == record(writer, next[writer]), "writer {writer}: {} is not next", next[writer]);
            next[writer] += 1;
        }
        ensure!(next.iter().all(|next| *next == count), "{next:?} records are there of {count} each");
    }
    let longest = longest.check(args)?;
    done(
        &dirs,
        &format!("{} records of {writers} writers, no append longer than {longest} ms", writers * count),
    )
}

/// Messages that are delivered into one maildir on every mount, and fetched on every mount: each is fetched once, and whole.
pub fn mail(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "mail")?;
    let count = args.repeats(200, 50..=5_000) as usize;
    for name in ["tmp", "new", "cur"] {
        fs::create_dir(dirs[0].join(name)).context("make a maildir")?;
    }
    let text = |name: &str| name.repeat(1 + name.len() * 31 % 300);
    let (left, all) = (AtomicUsize::new(dirs.len() * count), dirs.len() * count);
    let (fetched, failed) = (Mutex::new(Vec::new()), AtomicBool::new(false));
    let fetch_all = |dir: &Path| {
        while left.load(Ordering::Acquire) > 0 && !failed.load(Ordering::Acquire) {
            let some = fetch(dir, text)?;
            left.fetch_sub(some.len(), Ordering::AcqRel);
            fetched.lock().extend(some);
        }
        anyhow::Ok(())
    };
    each(0..2 * dirs.len(), |worker| {
        let dir = &dirs[worker / 2];
        let done = match worker % 2 {
            0 => (0..count).try_for_each(|number| deliver(dir, &format!("{worker}-{number}"), text)),
            _ => fetch_all(dir),
        };
        failed.fetch_or(done.is_err(), Ordering::AcqRel);
        done
    })?;
    let fetched = fetched.into_inner();
    let once: BTreeSet<&String> = fetched.iter().collect();
    ensure!(once.len() == fetched.len() && once.len() == all, "{} of {all} were fetched once", once.len());
    for dir in &dirs {
        ensure!(fs::read_dir(dir.join("cur"))?.count() == all, "a message is gone");
        ensure!(fs::read_dir(dir.join("new"))?.count() == 0, "a message is left");
    }
    done(&dirs, &format!("{all} messages"))
}

fn deliver(dir: &Path, name: &str, text: impl Fn(&str) -> String) -> anyhow::Result<()> {
    let (tmp, new) = (dir.join("tmp").join(name), dir.join("new").join(name));
    let mut file = File::create_new(&tmp).context("begin a message")?;
    file.write_all(text(name).as_bytes()).and_then(|()| file.sync_all()).context("write a message")?;
    fs::hard_link(&tmp, new).context("deliver a message")?;
    fs::remove_file(&tmp).context("end a message")
}

/// Takes new messages; others do the same.
fn fetch(dir: &Path, text: impl Fn(&str) -> String) -> anyhow::Result<Vec<String>> {
    let mut fetched = Vec::new();
    for entry in fs::read_dir(dir.join("new")).context("list new messages")? {
        let name = entry.context("list new messages")?.file_name().to_string_lossy().into_owned();
        let read = dir.join("cur").join(format!("{name}:2,S"));
        match fs::rename(dir.join("new").join(&name), &read) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            moved => moved.context("fetch a message")?,
        }
        ensure!(fs::read_to_string(&read).context("read a message")? == text(&name), "{name} is torn");
        fetched.push(name);
    }
    Ok(fetched)
}

/// One program: each mount makes a part of it at the same time, and what one changes the next one builds again.
pub fn build(args: &Args) -> anyhow::Result<()> {
    let dirs = folder(args, "build")?;
    // 12 files however long the run is, and fewer only in a short one.
    let files = args.repeats(1_000, 12..=12) as usize;
    sources(&dirs[0], dirs.len(), files)?;
    let make = |dir: &Path, target: &str| {
        let mut make = Command::new("make");
        make.arg("-C").arg(dir).args(["--silent", "-j4", target]);
        shell::read(&mut make).map(drop)
    };
    for value in 1..=3 {
        let at = value % dirs.len();
        fs::write(dirs[at].join("value.h"), format!("#define VALUE {value}\n")).context("write a header")?;
        each(0..dirs.len(), |part| make(&dirs[(part + at) % dirs.len()], &format!("part-{part}.a")))?;
        make(&dirs[(at + 1) % dirs.len()], "program")?;
        for dir in &dirs {
            let said = shell::read(&mut Command::new(dir.join("program")))?;
            let sum = value * files * dirs.len();
            ensure!(said.trim() == sum.to_string(), "the program says {said:?} in the place of {sum}");
            // A second one finds nothing to do: its kernel knows the same times.
            make(dir, "up-to-date").context("something is older than it should be")?;
        }
    }
    done(&dirs, &format!("3 builds of {} files", files * dirs.len()))
}

/// Writes a program of `parts` archives with `files` source files each.
fn sources(dir: &Path, parts: usize, files: usize) -> anyhow::Result<()> {
    let mut makefile = String::from("CC = cc -O0\n%.o: %.c value.h\n\t$(CC) -c $< -o $@\n");
    let (mut archives, mut declared, mut sum) = (String::new(), String::new(), String::from("0"));
    for part in 0..parts {
        let mut objects = String::new();
        for number in 0..files {
            let name = format!("f_{part}_{number}");
            let text = format!("#include \"value.h\"\nint {name}(void) {{ return VALUE; }}\n");
            fs::write(dir.join(format!("{name}.c")), text).context("write a source")?;
            objects.push_str(&format!(" {name}.o"));
            declared.push_str(&format!("int {name}(void);\n"));
            sum.push_str(&format!(" + {name}()"));
        }
        makefile.push_str(&format!("part-{part}.a:{objects}\n\trm -f $@\n\tar rc $@ $^\n"));
        archives.push_str(&format!(" part-{part}.a"));
    }
    makefile.push_str(&format!("program: main.c{archives}\n\t$(CC) $^ -o $@\n"));
    makefile.push_str("up-to-date:\n\t@$(MAKE) -q program\n.PHONY: up-to-date\n");
    let main =
        format!("#include <stdio.h>\n{declared}int main(void) {{ printf(\"%d\\n\", {sum}); return 0; }}\n");
    fs::write(dir.join("main.c"), main).context("write a source")?;
    fs::write(dir.join("Makefile"), makefile).context("write the makefile")
}

/// Removes what was made, by the last mount, and tells of it.
pub fn done(dirs: &[PathBuf], what: &str) -> anyhow::Result<()> {
    println!("coherence: {what} on {} mounts: right", dirs.len());
    let last = dirs.last().context("there is no mount")?;
    fs::remove_dir_all(last).with_context(|| format!("remove {}", last.display()))
}
