//! Runs `smbd`, and keeps its accounts equal to the users file.

use std::fs::{self, File, Permissions};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitOptions};

use crate::config::{DIRECTORIES, MODULES, PRIVATE};
use crate::users::Users;
use crate::{Config, SmbError, encoding};

/// The library that makes Samba look accounts up in our files instead of the machine's.
const NSS_WRAPPER: &str = "libnss_wrapper.so";

/// How often `smbd` and the request to stop are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often the users file is read. nss_wrapper notices a change only if the second of the modification time differs.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// How long the users file may be unusable before the gateway stops. An editor needs a moment to replace a file.
const GRACE: Duration = Duration::from_secs(10);

/// How long the processes of connections may take to follow `smbd` when it has ended.
const CONNECTIONS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long `smbd` may take to listen, or to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Samba creates Unix sockets in the data directory, and their paths have at most 107 bytes.
const DATA_PATH_MAX: usize = 80;

/// A running `smbd`. It ends with this value or this process, because it exits when its standard input is closed.
pub struct Samba {
    config: Config,
    smbd: Child,
    /// The users that are in effect.
    users: Users,
    has_modules: bool,
    _lock: File,
}

impl Samba {
    /// Generates the configuration, starts `smbd` and waits until it listens.
    pub fn start(mut config: Config) -> Result<Samba, SmbError> {
        if !rustix::process::geteuid().is_root() {
            return Err(SmbError::Invalid("Samba must run as root to act as its users; use sudo".to_owned()));
        }
        for share in &mut config.shares {
            share.dir = share.dir.join(".").canonicalize().map_err(failed("share", &share.dir))?;
            refuse_other_filesystem(&share.dir)?;
            refuse_block_volume(&share.dir)?;
        }
        let users = read_users(&config)?;
        let lock = prepare(&mut config.data)?;
        let free = TcpListener::bind(config.listen).and_then(|listener| listener.local_addr());
        config.listen = free.map_err(|cause| SmbError::Listen(config.listen, cause))?;
        let has_modules = has_modules()?;
        encoding::choose_all(&mut config, has_modules);
        generate(&config, &users, has_modules)?;
        let samba = Samba { smbd: spawn(&config.data)?, config, users, has_modules, _lock: lock };
        samba.wait_until_listening()?;
        Ok(samba)
    }

    fn wait_until_listening(&self) -> Result<(), SmbError> {
        let deadline = Instant::now() + TIMEOUT;
        while TcpStream::connect_timeout(&self.address(), POLL_INTERVAL).is_err() {
            if self.has_ended() || Instant::now() > deadline {
                return Err(SmbError::Failed);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// The address on which it listens.
    pub fn address(&self) -> SocketAddr {
        self.config.listen
    }

    /// Serves until `stop` is set, or the users file stays unusable. It reaps all children of this process.
    pub fn run(mut self, stop: &AtomicBool) -> Result<(), SmbError> {
        let (mut reloaded, mut failing_since) = (Instant::now(), None::<Instant>);
        while !stop.load(Ordering::Relaxed) {
            if self.has_ended() {
                return Err(SmbError::Failed);
            }
            if reloaded.elapsed() >= RELOAD_INTERVAL {
                match (self.reload(), failing_since) {
                    (Ok(is_revoked), _) => {
                        failing_since = None;
                        if is_revoked {
                            self.restart()?;
                        }
                    }
                    (Err(error), None) => {
                        tracing::error!(
                            "{error}; the gateway stops unless this is corrected within {GRACE:?}"
                        );
                        failing_since = Some(Instant::now());
                    }
                    // The change that has made the file unusable may have been meant to remove a user.
                    (Err(error), Some(since)) if since.elapsed() >= GRACE => {
                        self.stop();
                        return Err(error);
                    }
                    (Err(_), Some(_)) => {}
                }
                reloaded = Instant::now();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.stop();
        Ok(())
    }

    /// Applies the users file to new sessions. Returns whether an existing session may have lost a right.
    fn reload(&mut self) -> Result<bool, SmbError> {
        let users = read_users(&self.config)?;
        if users == self.users {
            return Ok(false);
        }
        generate(&self.config, &users, self.has_modules)?;
        let is_revoked = users.revokes(&self.users, &self.config.share_names());
        self.users = users;
        self.signal(Signal::HUP);
        tracing::info!("reloaded the users");
        Ok(is_revoked)
    }

    /// Ends all sessions. Samba checks a user only when a session begins, and clients that are still allowed reconnect.
    fn restart(&mut self) -> Result<(), SmbError> {
        self.stop();
        self.smbd = spawn(&self.config.data)?;
        self.wait_until_listening()?;
        tracing::warn!("a user has lost access, so Samba has restarted to end all sessions");
        Ok(())
    }

    /// Ends `smbd` and the processes of its connections.
    fn stop(&self) {
        self.signal(Signal::TERM);
        let deadline = Instant::now() + TIMEOUT;
        while !self.has_ended() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        let (group, deadline) = (Pid::from_child(&self.smbd), Instant::now() + CONNECTIONS_TIMEOUT);
        while rustix::process::test_kill_process_group(group).is_ok() {
            if Instant::now() > deadline {
                // It can only fail if they have just ended.
                let _ = rustix::process::kill_process_group(group, Signal::KILL);
                return;
            }
            std::thread::sleep(POLL_INTERVAL);
            // This reaps them, if this process has inherited them.
            self.has_ended();
        }
    }

    fn signal(&self, signal: Signal) {
        // It can only fail if `smbd` has ended, which the caller notices next.
        let _ = rustix::process::kill_process(Pid::from_child(&self.smbd), signal);
    }

    /// Also reaps Samba's helper daemons, which the first process of a container inherits.
    fn has_ended(&self) -> bool {
        let mut ended = std::iter::from_fn(|| rustix::process::wait(WaitOptions::NOHANG).ok().flatten());
        let has_ended = ended.any(|(pid, _)| pid == Pid::from_child(&self.smbd));
        if has_ended {
            // A killed `smbd` leaves a process behind for each connection, with its locks.
            let _ = rustix::process::kill_process_group(Pid::from_child(&self.smbd), Signal::TERM);
        }
        has_ended
    }
}

fn read_users(config: &Config) -> Result<Users, SmbError> {
    let text = user_file::read(&config.users).map_err(failed("read", &config.users))?;
    let invalid = |why| SmbError::Invalid(format!("invalid users file {}: {why}", config.users.display()));
    Users::parse(text.as_bytes()).map_err(invalid)
}

/// Creates and locks the data directory, and makes its path absolute.
fn prepare(data: &mut PathBuf) -> Result<File, SmbError> {
    *data = std::path::absolute(&*data).map_err(failed("use", data))?;
    if data.as_os_str().len() > DATA_PATH_MAX {
        let why = format!("the path of --run must have at most {DATA_PATH_MAX} bytes");
        return Err(SmbError::Invalid(why));
    }
    for (_, name) in DIRECTORIES {
        let (dir, mode) = (data.join(name), if name == PRIVATE { 0o700 } else { 0o755 });
        fs::create_dir_all(&dir).and_then(|()| set_mode(&dir, mode)).map_err(failed("create", &dir))?;
    }
    let lock = File::open(data.join(PRIVATE)).map_err(failed("open", data))?;
    let in_use =
        |_| SmbError::Invalid(format!("another gateway uses {}; choose another --run", data.display()));
    lock.try_lock().map_err(in_use)?;
    Ok(lock)
}

/// Writes all generated files. Each is replaced atomically, and the passwords come last.
fn generate(config: &Config, users: &Users, has_modules: bool) -> Result<(), SmbError> {
    let (served, private) = (config.share_names(), config.data.join(PRIVATE));
    // Not an error: gateways can share a file, and the end of one export must not stop the others.
    for (user, share) in users.unknown_shares(&served) {
        tracing::warn!(
            "user {user} names the share {share:?}, which this gateway does not serve; its shares are {}",
            served.join(", ")
        );
    }
    for (user, entry) in users.refused_wildcards() {
        tracing::error!(
            "the \"*\" of user {user} grants nothing, because {entry:?} is not a valid share name, and a list cannot have \
             exceptions; list the shares that the user may open"
        );
    }
    for (path, text, mode) in [
        (config.data.join("smb-users"), users.passwd(), 0o644),
        (config.data.join("smb-groups"), users.group(), 0o644),
        (config.data.join("smb.conf"), config.render(users, has_modules)?, 0o644),
        (private.join("smbpasswd"), users.smbpasswd(), 0o600),
    ] {
        let new = private.join("new");
        let written = fs::write(&new, text).and_then(|()| set_mode(&new, mode));
        written.and_then(|()| fs::rename(&new, &path)).map_err(failed("write", &path))?;
    }
    Ok(())
}

/// Whether the [`MODULES`] are installed. Samba would start without them, and then refuse every share.
fn has_modules() -> Result<bool, SmbError> {
    let build = Command::new("smbd").arg("-b").output().map_err(not_installed)?;
    let build = String::from_utf8_lossy(&build.stdout);
    let dir = build.lines().find_map(|line| line.trim().strip_prefix("MODULESDIR: ")).unwrap_or_default();
    let has_all = MODULES.iter().all(|name| Path::new(&format!("{dir}/vfs/{name}.so")).exists());
    if !has_all {
        tracing::warn!(
            "Samba's modules are missing, so streams are refused and some names are mangled; install the package \
             samba-vfs-modules"
        );
    }
    Ok(has_all)
}

fn not_installed(error: io::Error) -> SmbError {
    SmbError::NotInstalled(error.to_string())
}

fn spawn(data: &Path) -> Result<Child, SmbError> {
    let smbd = || {
        let mut command = Command::new("smbd");
        command.env("LD_PRELOAD", NSS_WRAPPER);
        command
            .env("NSS_WRAPPER_PASSWD", data.join("smb-users"))
            .env("NSS_WRAPPER_GROUP", data.join("smb-groups"));
        command
    };
    // The dynamic linker only warns about a missing library, and Samba would then use the machine's accounts.
    let version = smbd().arg("--version").output().map_err(not_installed)?;
    if String::from_utf8_lossy(&version.stderr).contains(NSS_WRAPPER) {
        return Err(SmbError::NotInstalled(format!("{NSS_WRAPPER} is missing")));
    }
    let mut command = smbd();
    command.args(["--foreground", "--debug-stdout", "--configfile"]).arg(data.join("smb.conf"));
    command.arg("--log-basename").arg(data.join("state"));
    command.stdin(Stdio::piped()).stdout(io::stderr()).spawn().map_err(not_installed)
}

/// Before its volume is mounted, a share is an ordinary directory. The mount would hide what clients have stored there.
fn refuse_other_filesystem(dir: &Path) -> Result<(), SmbError> {
    /// `FUSE_SUPER_MAGIC` of linux/magic.h.
    const FUSE: rustix::fs::FsWord = 0x6573_5546;
    if rustix::fs::statfs(dir).map_err(io::Error::from).map_err(failed("share", dir))?.f_type != FUSE {
        return Err(SmbError::Invalid(format!(
            "{} is not on a Holdfast volume; mount the volume before you start the gateway",
            dir.display()
        )));
    }
    Ok(())
}

/// Samba sees only a directory, so a block volume is recognized by an attribute of its mount.
fn refuse_block_volume(dir: &Path) -> Result<(), SmbError> {
    if rustix::fs::getxattr(dir, types::block::MARKER_XATTR, &mut [0_u8; 8][..]).is_ok() {
        return Err(SmbError::Invalid(format!(
            "{} is a block volume, which a gateway cannot export; share a filesystem volume instead",
            dir.display()
        )));
    }
    Ok(())
}

fn set_mode(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode))
}

fn failed(verb: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SmbError {
    move |cause| SmbError::File { verb, path: path.to_owned(), cause }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_directory_without_its_volume_is_not_shared() {
        let dir = tempfile::tempdir().expect("a folder");
        let refused = super::refuse_other_filesystem(dir.path()).expect_err("nothing is mounted");
        assert!(refused.to_string().contains("not on a Holdfast volume"), "{refused}");
    }
}
