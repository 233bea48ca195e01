//! A queue of processes: a directory with a file `NUMBER.SLOTS` for each.
//!
//! A file counts only while it is locked, so the kernel takes a killed process out of the queue.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(100);

/// A place in a queue.
pub struct Ticket {
    queue: PathBuf,
    number: u64,
    slots: usize,
    _locked: File,
}

impl Ticket {
    /// Joins the end of the queue.
    pub fn draw(queue: &Path, slots: usize, label: &str) -> io::Result<Ticket> {
        match fs::create_dir(queue) {
            Ok(()) => fs::set_permissions(queue, Permissions::from_mode(0o1777))?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        let _queue = lock(queue)?;
        let number = list(queue)?.last().map_or(0, |(number, ..)| number + 1);
        let mut file = File::create_new(queue.join(format!("{number}.{slots}")))?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.lock()?;
        file.write_all(label.as_bytes())?;
        Ok(Ticket { queue: queue.to_owned(), number, slots, _locked: file })
    }

    /// Waits until this ticket and all earlier ones fit into `capacity`. Reports their labels whenever they change.
    pub fn wait(&self, capacity: usize, mut report: impl FnMut(&[String])) -> io::Result<()> {
        let mut reported = Vec::new();
        loop {
            let blockers = self.blockers(capacity)?;
            if blockers.is_empty() {
                return Ok(());
            }
            if blockers != reported {
                report(&blockers);
                reported = blockers;
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// The labels of the earlier tickets, unless they leave room for this one.
    fn blockers(&self, capacity: usize) -> io::Result<Vec<String>> {
        let _queue = lock(&self.queue)?;
        let (mut needed, mut labels) = (self.slots, Vec::new());
        for (_, slots, path) in list(&self.queue)?.into_iter().filter(|(number, ..)| *number < self.number) {
            let file = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file?,
            };
            match file.try_lock_shared() {
                // The file of another user cannot be removed, and does no harm.
                Ok(()) => _ = fs::remove_file(&path),
                Err(TryLockError::WouldBlock) => {
                    needed += slots;
                    labels.push(io::read_to_string(file)?);
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
        Ok(if needed > capacity { labels } else { Vec::new() })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.queue.join(format!("{}.{}", self.number, self.slots)));
    }
}

fn lock(queue: &Path) -> io::Result<File> {
    let directory = File::open(queue)?;
    directory.lock()?;
    Ok(directory)
}

/// The number, slots and path of each file, in order.
fn list(queue: &Path) -> io::Result<Vec<(u64, usize, PathBuf)>> {
    let parse = |path: PathBuf| {
        let (number, slots) = path.file_name()?.to_str()?.split_once('.')?;
        Some((number.parse().ok()?, slots.parse().ok()?, path))
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(queue)? {
        files.extend(parse(entry?.path()));
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::{File, Ticket, Write, io};

    #[test]
    fn two_run_at_a_time_and_nobody_overtakes_an_exclusive_ticket() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let draw = |slots, label| Ticket::draw(dir.path(), slots, label);
        let (a, b, alone, c) = (draw(1, "a")?, draw(1, "b")?, draw(2, "alone")?, draw(1, "c")?);
        assert!(a.blockers(2)?.is_empty() && b.blockers(2)?.is_empty());
        drop(a);
        assert_eq!(alone.blockers(2)?, ["b"]);
        assert_eq!(c.blockers(2)?, ["b", "alone"]);
        drop(b);
        assert!(alone.blockers(2)?.is_empty());
        assert_eq!(c.blockers(2)?, ["alone"]);
        drop(alone);
        let (d, e) = (draw(1, "d")?, draw(1, "e")?);
        assert!(d.blockers(2)?.is_empty());
        assert_eq!(e.blockers(2)?, ["c", "d"]);
        Ok(())
    }

    #[test]
    fn a_killed_holder_loses_its_turn() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let mut file = File::create(dir.path().join("7.1"))?;
        file.lock()?;
        file.write_all(b"the holder")?;
        let mut holder = Command::new("cat").stdin(Stdio::piped()).stdout(file).spawn()?;
        let mut waited_for = Vec::new();
        Ticket::draw(dir.path(), 1, "next")?.wait(1, |labels| {
            waited_for = labels.to_vec();
            holder.kill().expect("our own child");
        })?;
        holder.wait()?;
        assert_eq!(waited_for, ["the holder"]);
        assert_eq!(dir.path().read_dir()?.count(), 0);
        Ok(())
    }
}
