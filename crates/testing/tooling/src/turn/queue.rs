//! A queue of processes: a directory with a file `NUMBER.SLOTS` for each.
//!
//! A file has a label, and then a line `ID START_TIME` for its owner and for each child that uses the turn. It counts only
//! while it is locked or one of those runs. So a killed process leaves the queue as soon as its build or suite has ended.
//! The children do not inherit the lock, because a daemon that they leave behind would keep it.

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
        file.write_all(format!("{label}{}", line_of(std::process::id())).as_bytes())?;
        Ok(Ticket { queue: queue.to_owned(), number, slots, _locked: file })
    }

    /// Its file.
    pub fn path(&self) -> PathBuf {
        self.queue.join(format!("{}.{}", self.number, self.slots))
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
            let is_locked = match file.try_lock_shared() {
                Ok(()) => false,
                Err(TryLockError::WouldBlock) => true,
                Err(TryLockError::Error(error)) => return Err(error),
            };
            let text = io::read_to_string(file)?;
            let mut lines = text.lines();
            let mut label = lines.next().unwrap_or_default().to_owned();
            let processes: Vec<(u32, char)> = lines.filter_map(running).collect();
            if !is_locked {
                let Some((child, _)) = processes.last() else {
                    // The file of another user cannot be removed, and does no harm.
                    let _ = fs::remove_file(&path);
                    continue;
                };
                label += &format!(" (continues as process {child})");
            }
            if processes.iter().any(|(_, state)| *state == 'T') {
                label += " (stopped)";
            }
            needed += slots;
            labels.push(label);
        }
        Ok(if needed > capacity { labels } else { Vec::new() })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.path());
    }
}

/// Makes the ticket with this file count for as long as `child` runs, even if its owner is killed.
pub fn lend(ticket: &Path, child: u32) -> io::Result<()> {
    File::options().append(true).open(ticket)?.write_all(line_of(child).as_bytes())
}

/// The line that names a process in a ticket. The start time tells it from a later one with its ID.
fn line_of(process: u32) -> String {
    look_up(process).map(|(_, started)| format!("\n{process} {started}")).unwrap_or_default()
}

/// The ID and state of the process in such a line, unless it has ended.
fn running(line: &str) -> Option<(u32, char)> {
    let (process, expected) = line.split_once(' ')?;
    let process: u32 = process.parse().ok()?;
    let (state, started) = look_up(process)?;
    (started == expected).then_some((process, state))
}

/// The state and start time of a process that has not ended: fields 3 and 22 in proc_pid_stat(5).
fn look_up(process: u32) -> Option<(char, String)> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    let state = fields.next()?.chars().next().filter(|state| *state != 'Z')?;
    Some((state, fields.nth(18)?.to_owned()))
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

    use rustix::process::{Pid, Signal, kill_process};

    use super::{Duration, File, Ticket, Write, io, lend, look_up};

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

    #[test]
    fn the_child_of_a_killed_holder_keeps_the_turn_and_is_named() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let unlocked = dir.path().join("7.1");
        std::fs::write(&unlocked, "a build")?;
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn()?;
        lend(&unlocked, child.id())?;
        let next = Ticket::draw(dir.path(), 1, "next")?;
        let while_running = next.blockers(1);
        kill_process(Pid::from_child(&child), Signal::STOP)?;
        while look_up(child.id()).is_some_and(|(state, _)| state != 'T') {
            std::thread::sleep(Duration::from_millis(1));
        }
        let while_stopped = next.blockers(1);
        child.kill()?;
        child.wait()?;
        let label = format!("a build (continues as process {})", child.id());
        assert_eq!(while_stopped?, [format!("{label} (stopped)")]);
        assert_eq!(while_running?, [label]);
        next.wait(1, |_| {})
    }
}
