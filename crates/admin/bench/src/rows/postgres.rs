//! A private PostgreSQL cluster in a row's directory. Its server listens only on a unix socket.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal};

use crate::row::{At, Done, Halt};

/// Debian installs each version's programs here, outside `PATH`.
const VERSIONS: &str = "/usr/lib/postgresql";

const PROGRAMS: [&str; 5] = ["initdb", "postgres", "pg_isready", "pgbench", "psql"];

/// PostgreSQL refuses to run as root, so root uses the first of these users that exists.
const USERS: [&str; 2] = ["postgres", "nobody"];

/// The cluster's directory and the server's log, in the row's directory.
const DATA: &str = "data";
const LOG: &str = "log";

/// A start or a stop that takes longer has failed.
const TIMEOUT: Duration = Duration::from_secs(120);

const POLL: Duration = Duration::from_millis(20);

/// An installation of PostgreSQL.
pub(crate) struct Postgres {
    programs: PathBuf,
    /// The user and group that its programs run as, if this process is root.
    owner: Option<(u32, u32)>,
}

impl Postgres {
    /// Finds Debian's newest version, or else a version in `PATH`. The error says what is missing.
    pub(crate) fn find() -> io::Result<Postgres> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut candidates = versions(Path::new(VERSIONS));
        candidates.extend(std::env::split_paths(&path).filter(|dir| dir.is_absolute()));
        let is_complete = |dir: &PathBuf| PROGRAMS.iter().all(|name| dir.join(name).is_file());
        let Some(programs) = candidates.into_iter().find(is_complete) else {
            let why = format!("PostgreSQL is not installed; put {} in PATH", PROGRAMS.join(", "));
            return Err(io::Error::other(why));
        };
        let owner = rustix::process::geteuid().is_root().then(unprivileged_user).transpose()?;
        let postgres = Postgres { programs, owner };
        output("setpriv from util-linux", postgres.program("postgres").arg("--version"))?;
        Ok(postgres)
    }

    /// Creates the cluster. Skips the row if the server's user cannot reach the directory.
    pub(crate) fn create_cluster(&self, at: &At<'_>) -> Done<()> {
        let data = at.dir.join(DATA);
        self.create_private(&data)?;
        if !self.command("test").arg("-w").arg(&data).status()?.success() {
            return Err(Halt::Skipped(format!(
                "PostgreSQL does not run as root, and its user cannot reach {}; choose a directory that all users \
                 can enter",
                at.dir.display()
            )));
        }
        let mut initdb = self.program("initdb");
        initdb.args(["--auth=trust", "--username=bench", "--encoding=UTF8", "--locale=C", "--pgdata"]);
        output("initdb", initdb.arg(&data))?;
        Ok(())
    }

    /// Starts the cluster's server and waits until it accepts connections.
    pub(crate) fn start(&self, at: &At<'_>) -> Done<Server<'_>> {
        // The path of a socket is limited to 107 bytes, which the row's directory may exceed.
        let nanos = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().subsec_nanos();
        let socket_dir = PathBuf::from(format!("/tmp/holdfast-pgbench-{}-{nanos}", std::process::id()));
        self.create_private(&socket_dir)?;
        let mut server = Server { postgres: self, socket_dir, log: at.dir.join(LOG), child: None };
        let mut command = self.program("postgres");
        command.arg("-D").arg(at.dir.join(DATA)).arg("-k").arg(&server.socket_dir);
        command.args(["-c", "listen_addresses=", "-c", "fsync=on", "-c", "synchronous_commit=on"]);
        // A process group of its own keeps Ctrl-C from the server, which is stopped in order.
        command.process_group(0).stdout(Stdio::null()).stderr(File::create(&server.log)?);
        server.child = Some(command.spawn()?);
        let began = Instant::now();
        while !server.client("pg_isready").arg("--quiet").status()?.success() {
            at.go_on()?;
            if server.exit_status()?.is_some() || began.elapsed() > TIMEOUT {
                return Err(server.failure("did not start").into());
            }
            std::thread::sleep(POLL);
        }
        Ok(server)
    }

    /// Creates a directory that only the server's user can enter.
    fn create_private(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(dir)?;
        self.owner.map_or(Ok(()), |(user, group)| std::os::unix::fs::lchown(dir, Some(user), Some(group)))
    }

    fn program(&self, name: &str) -> Command {
        self.command(self.programs.join(name))
    }

    /// A command that runs as the server's user, and quits if the calling thread dies.
    fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("setpriv");
        command.arg("--pdeathsig=QUIT");
        if let Some((user, group)) = self.owner {
            command.arg(format!("--reuid={user}")).arg(format!("--regid={group}")).arg("--clear-groups");
        }
        command.arg("--").arg(program).current_dir("/").env("LC_ALL", "C").stdin(Stdio::null());
        // Variables such as PGSERVICE would point pgbench, which drops tables, at another server.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"PG") {
                command.env_remove(name);
            }
        }
        command
    }
}

/// A running server. Dropping it stops the server without a checkpoint.
pub(crate) struct Server<'a> {
    postgres: &'a Postgres,
    socket_dir: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl Server<'_> {
    /// A client program that connects to this server.
    pub(crate) fn client(&self, name: &str) -> Command {
        let mut command = self.postgres.program(name);
        command.env("PGHOST", &self.socket_dir).env("PGUSER", "bench").env("PGDATABASE", "postgres");
        command
    }

    /// Stops the server after a checkpoint.
    pub(crate) fn stop(mut self) -> io::Result<()> {
        match self.end(Signal::INT)? {
            Some(status) if status.success() => Ok(()),
            _ => Err(self.failure("did not stop cleanly")),
        }
    }

    /// Sends a signal and waits for the exit. Returns `None` after the timeout.
    fn end(&mut self, signal: Signal) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        // The process ID of a child that was waited for may belong to another process.
        if child.try_wait()?.is_none() {
            rustix::process::kill_process(Pid::from_child(child), signal)?;
        }
        let began = Instant::now();
        while child.try_wait()?.is_none() && began.elapsed() < TIMEOUT {
            std::thread::sleep(POLL);
        }
        child.try_wait()
    }

    fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        self.child.as_mut().map_or(Ok(None), Child::try_wait)
    }

    fn failure(&self, what: &str) -> io::Error {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(5)..].join("\n");
        io::Error::other(format!("PostgreSQL {what}; its log ends with:\n{last}"))
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        let has_ended = matches!(self.end(Signal::QUIT), Ok(Some(_)));
        if !has_ended && let Some(child) = &mut self.child {
            // An error means that it has ended after all.
            let _ = child.kill();
            let _ = child.wait();
        }
        if let Err(error) = fs::remove_dir_all(&self.socket_dir) {
            eprintln!("cannot remove {}: {error}", self.socket_dir.display());
        }
    }
}

/// Runs a command and returns its standard output. Errors call the command `name`.
pub(crate) fn output(name: &str, command: &mut Command) -> io::Result<String> {
    let done = command.output().map_err(|error| io::Error::other(format!("cannot start {name}: {error}")))?;
    if !done.status.success() {
        let why = String::from_utf8_lossy(&done.stderr);
        return Err(io::Error::other(format!("{name} failed with {}: {}", done.status, why.trim())));
    }
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// The program directories of the versions below `root`, newest first.
fn versions(root: &Path) -> Vec<PathBuf> {
    let mut found: Vec<(u32, PathBuf)> = Vec::new();
    for entry in fs::read_dir(root).into_iter().flatten().flatten() {
        if let Some(version) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) {
            found.push((version, entry.path().join("bin")));
        }
    }
    found.sort();
    found.into_iter().rev().map(|(_, dir)| dir).collect()
}

fn unprivileged_user() -> io::Result<(u32, u32)> {
    let id = |flag: &str, user: &str| -> Option<u32> {
        output("id", Command::new("id").args([flag, user])).ok()?.trim().parse().ok()
    };
    let found = USERS.into_iter().find_map(|user| id("-u", user).zip(id("-g", user)));
    found.ok_or_else(|| io::Error::other("PostgreSQL does not run as root; create the user postgres"))
}

#[cfg(test)]
mod tests {
    use super::versions;

    #[test]
    fn versions_are_ordered_by_number() {
        let root = tempfile::tempdir().expect("a directory");
        for name in ["9", "15", "13", "pgxs"] {
            std::fs::create_dir(root.path().join(name)).expect("created");
        }
        assert_eq!(versions(root.path()), ["15/bin", "13/bin", "9/bin"].map(|dir| root.path().join(dir)));
        assert!(versions(&root.path().join("none")).is_empty());
    }
}
