//! One appends lines to a file, another follows it as `tail -f` does: it sees each line once, in order, and at once.

use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, ensure};

use super::{Application, End, Made, World, same_file};

/// Lines of a round.
const LINES: u64 = 4;

/// How long a line is at most.
const LEN_MAX: u64 = 200;

struct Appender {
    path: PathBuf,
    file: File,
    /// Lines whose write has returned.
    appended: Arc<AtomicU64>,
}

struct Follower {
    file: File,
    appended: Arc<AtomicU64>,
    seen: u64,
    /// The begin of a line whose end was not there yet.
    begun: Vec<u8>,
}

/// Makes the file and both applications that use it.
pub fn make(world: &World) -> anyhow::Result<Made> {
    let path = world.mount.join("log");
    let file = File::options().append(true).create_new(true).open(&path).context("make the log")?;
    let appended = Arc::new(AtomicU64::new(0));
    let follower = Follower {
        file: File::open(&path).context("open the log")?,
        appended: appended.clone(),
        seen: 0,
        begun: Vec::new(),
    };
    Ok(vec![("appender", Box::new(Appender { path, file, appended })), ("follower", Box::new(follower))])
}

fn line(number: u64) -> Vec<u8> {
    let filling = "-".repeat((number * 7 % LEN_MAX) as usize);
    format!("{number} {filling}\n").into_bytes()
}

impl Application for Appender {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        for _ in 0..LINES {
            let line = line(self.appended.load(Ordering::Acquire));
            let written = world.timed(|| self.file.write(&line)).context("append a line")?;
            ensure!(written == line.len(), "{written} bytes of a line of {} were taken", line.len());
            self.appended.fetch_add(1, Ordering::Release);
        }
        world.rest();
        Ok(())
    }

    fn end(self: Box<Self>, _: &World) -> anyhow::Result<End> {
        let lines = self.appended.load(Ordering::Acquire);
        let path = self.path;
        let again = move || same_file(&path, &(0..lines).flat_map(line).collect::<Vec<u8>>());
        again()?;
        Ok(End { did: format!("{lines} lines"), again: Box::new(again) })
    }
}

impl Application for Follower {
    fn round(&mut self, world: &World) -> anyhow::Result<()> {
        let appended = self.appended.load(Ordering::Acquire);
        let mut piece = vec![0; 16 << 10];
        loop {
            let len = world.timed(|| self.file.read(&mut piece)).context("read the end of the log")?;
            if len == 0 {
                break;
            }
            self.begun.extend(&piece[..len]);
            while let Some(end) = self.begun.iter().position(|byte| *byte == b'\n') {
                let found: Vec<u8> = self.begun.drain(..=end).collect();
                ensure!(
                    found == line(self.seen),
                    "line {} is {:?}",
                    self.seen,
                    String::from_utf8_lossy(&found)
                );
                self.seen += 1;
            }
        }
        ensure!(self.seen >= appended, "{appended} lines are written, and the log ends after {}", self.seen);
        world.rest();
        Ok(())
    }

    fn end(mut self: Box<Self>, world: &World) -> anyhow::Result<End> {
        self.round(world)?;
        // The appender's own check is that of the file.
        Ok(End { did: format!("{} lines seen, once and in order", self.seen), again: Box::new(|| Ok(())) })
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use crate::system::takeover::applications::tests::{Trial, passes};

    #[test]
    fn a_log_is_followed() {
        passes("tail", 10);
    }

    #[test]
    fn a_line_that_is_there_twice_is_found() {
        let trial = Trial::start("tail", 3);
        let mut file = File::options().append(true).open(trial.mount().join("log")).expect("open");
        file.write_all(&super::line(0)).expect("append");
        let error = trial.finish().expect_err("a line is there twice");
        assert!(format!("{error:#}").contains("with seed"), "{error:#}");
    }
}
