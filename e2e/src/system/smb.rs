//! The SMB gateway with `smbclient` and with Linux's client, beside a second mount that stands for a pod.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tooling::{setup, shell, tree};

use super::{Run, Tally};
use crate::harness::guest::{Guest, HOST, Network};
use crate::harness::served::Up;
use crate::harness::{page, wait};

const STAGE: &str = "smb";
const MANUAL: &str = "docs/use/smb.md";
const DEADLINE: Duration = Duration::from_secs(90);

const OPTION: &str = "--option=directory mask=0770";

/// Keeps a file open in the guest, and runs one command for each line.
const CLIENT: &str = r#"exec python3 -uc '
import fcntl, os, sys
file = os.open("/mnt/ledger", os.O_RDWR)
for line in sys.stdin:
    try:
        match line.strip():
            case "lock": fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 100)
            case "unlock": fcntl.lockf(file, fcntl.LOCK_UN, 100)
            case "write": os.write(file, b"x"); os.fsync(file)
            case "end": break
        print("ok")
    except (PermissionError, BlockingIOError):
        print("busy")'"#;

/// Runs the tests.
pub fn run(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    setup::packages(setup::SAMBA)?;
    setup::packages(&[("smbclient", &["/usr/bin/smbclient"])])?;
    let (network, dir) = (Network::enter()?, run.scratch(STAGE)?);
    let (mut up, pod) = (Up::in_folder(&dir, "512MiB"), dir.join("pod"));
    fs::create_dir(&pod)?;
    up.args.push(format!("--mount=default={}", pod.display()));
    let served = up.start()?;
    let mut gateway = Gateway::by_manual(&dir, &up.mount)?;
    tally.test(STAGE, "files have the same bytes and owner as in a pod", || same_files(&gateway, &pod));
    tally.test(STAGE, "names that Windows forbids are kept", || names(&gateway, &pod));
    tally.test(STAGE, "streams follow their file", || streams(&gateway, &pod));
    tally.test(STAGE, "an option replaces a default", || option(&gateway, &pod));
    tally.test(STAGE, "only listed users and networks get in", || access(&gateway, &pod));
    tally.test(STAGE, "a removed user is disconnected", || removal(&gateway, &pod));
    tally.test(STAGE, "locks exclude a pod, and Linux resumes after a kill", || {
        with_linux(&Guest::boot(&network, &dir)?, &mut gateway, &pod)
    });
    tally.test(STAGE, "a deleted users file stops the gateway", || {
        fs::remove_file(dir.join("users.json"))?;
        let status =
            wait::until_some(DEADLINE, "did the gateway stop", || Ok(gateway.process.try_wait()?))?;
        ensure!(!status.success() && gateway.as_alice("ls").is_err(), "Samba still serves");
        Ok(())
    });
    drop(gateway);
    served.stop()?;
    up.fsck()
}

/// A gateway that was started with the commands of the manual.
struct Gateway {
    dir: PathBuf,
    /// The manual's steps: create the users, start the gateway, mount it.
    steps: Vec<String>,
    alice: Value,
    process: Child,
}

impl Gateway {
    fn by_manual(dir: &Path, mount: &Path) -> anyhow::Result<Gateway> {
        let manual =
            fs::read_to_string(tree::root().join(MANUAL))?.replace("/mnt/data", &mount.to_string_lossy());
        let steps = page::commands(&manual, "Serve a volume")?;
        shell::read(Command::new("sh").args(["-ec", &steps[0]]).current_dir(dir))?;
        let alice = serde_json::from_slice::<Value>(&fs::read(dir.join("users.json"))?)?["users"][0].take();
        let gateway = Gateway { process: Gateway::spawn(dir, &steps[1])?, dir: dir.to_owned(), steps, alice };
        wait::until(DEADLINE, "was Samba ready", || {
            Ok(fs::read_to_string(dir.join("smb.log"))?.contains("ready: "))
        })?;
        Ok(gateway)
    }

    fn spawn(dir: &Path, line: &str) -> anyhow::Result<Child> {
        let log = File::options().append(true).create(true).open(dir.join("smb.log"))?;
        let mut command = Command::new(tree::holdfast());
        command.args(line.split_whitespace().skip(1)).args(["--run=samba", OPTION]).current_dir(dir);
        Ok(command.stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    /// Kills the process group of one of Samba's daemons.
    fn kill(&self, daemon: &str) -> anyhow::Result<()> {
        let pid = fs::read_to_string(self.dir.join(format!("samba/lock/{daemon}.pid")))?.trim().parse()?;
        Ok(kill_process_group(Pid::from_raw(pid).context("a process ID")?, Signal::KILL)?)
    }

    fn password(&self) -> &str {
        self.alice["password"].as_str().unwrap_or_default()
    }

    fn as_alice(&self, commands: &str) -> anyhow::Result<String> {
        self.client(HOST, &format!("alice%{}", self.password()), commands)
    }

    /// Runs commands of `smbclient` on the share. `login` is `USER%PASSWORD`.
    fn client(&self, host: &str, login: &str, commands: &str) -> anyhow::Result<String> {
        let mut client = Command::new("smbclient");
        shell::read(
            client.args([&format!("//{host}/data"), "-U", login, "-c", commands]).current_dir(&self.dir),
        )
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Either may not be running.
        let _ = (self.kill("smbd"), self.kill("samba-dcerpcd"), self.process.kill(), self.process.wait());
    }
}

fn same_files(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    let bytes: Vec<u8> = (0..2_000_000_u32).flat_map(u32::to_le_bytes).collect();
    fs::write(pod.join("from pod"), &bytes)?;
    gateway.as_alice(r#"get "from pod" copy; put copy "grüße 日本""#)?;
    let copy = pod.join("grüße 日本");
    ensure!(fs::read(&copy)? == bytes && copy.metadata()?.uid() == 1000, "the copy differs");
    Ok(())
}

/// Names in a pod, and as clients send them.
const NAMES: [(&str, &str); 4] = [
    ("12:30.log", "12\u{f022}30.log"),
    ("what?", "what\u{f025}"),
    (r#"<"*|\>"#, "\u{f023}\u{f020}\u{f021}\u{f027}\u{f026}\u{f024}"),
    ("._archived", "._archived"),
];

fn names(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    for (name, sent) in NAMES {
        fs::write(pod.join(name), name)?;
        let listing = gateway.as_alice(&format!("ls; get {sent} copy; put copy {sent}2"))?;
        ensure!(listing.contains(sent), "{name} is not in the listing:\n{listing}");
        ensure!(fs::read_to_string(pod.join(format!("{name}2")))? == name, "the copy of {name} differs");
    }
    Ok(())
}

fn streams(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    let zone = b"[ZoneTransfer]\r\nZoneId=3\r\n".to_vec();
    let finder = [&b"AFP\0\0\0\x01\0\0\0\0\0\x80\0\0\0TEXTttxt"[..], &[0; 36]].concat();
    let streams = [
        ("Zone.Identifier", zone.clone()),
        ("AFP_AfpInfo", finder),
        ("AFP_Resource", random::content(1, 3 << 20)),
        ("com.apple.metadata\u{f022}_kMDItemUserTags", b"tags".to_vec()),
        ("largest", random::content(2, 65_535)),
    ];
    let (local, copy) = (gateway.dir.join("stream"), gateway.dir.join("copy"));
    fs::write(&local, "data")?;
    gateway.as_alice("put stream download")?;
    for (name, bytes) in &streams {
        fs::write(&local, bytes)?;
        gateway.as_alice(&format!("put stream download:{name}"))?;
    }
    fs::write(&local, random::content(3, 65_536))?;
    ensure!(gateway.as_alice("put stream download:large").is_err(), "a stream above the limit was accepted");
    gateway.as_alice("rename download renamed")?;
    for (name, bytes) in &streams {
        gateway.as_alice(&format!("get renamed:{name} copy"))?;
        ensure!(fs::read(&copy)? == *bytes, "the stream {name} differs");
    }

    let (file, fork, mut value) = (pod.join("renamed"), pod.join("._renamed"), [0; 64]);
    let len = rustix::fs::getxattr(&file, "user.DosStream.Zone.Identifier:$DATA", &mut value)?;
    ensure!(value[..len].starts_with(&zone), "the pod sees the attribute {value:?}");
    ensure!(fs::read(&file)? == b"data" && fork.exists(), "the pod sees other files");
    gateway.as_alice("del renamed")?;
    ensure!(!file.exists() && !fork.exists(), "the file or its resource fork was not removed");
    Ok(())
}

fn option(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    gateway.as_alice("mkdir team")?;
    let mode = pod.join("team").metadata()?.mode() & 0o7777;
    ensure!(mode == 0o770, "a new directory has the mode {mode:o}");
    Ok(())
}

fn access(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    let user = |name, uid, share| json!({"name": name, "password": "pass wörd", "uid": uid, "gid": 1000, "shares": [share], "readOnly": true});
    let users = json!({"users": [gateway.alice, user("reader", 1001, "*"), user("stranger", 1002, "other")]});
    // As an editor on Windows saves it.
    fs::write(gateway.dir.join("users.json"), format!("\u{feff}{users}\r\n"))?;
    wait::until(DEADLINE, "was the new user known", || {
        Ok(gateway.client(HOST, "reader%pass wörd", "ls").is_ok())
    })?;
    fs::write(gateway.dir.join("outside"), "not shared")?;
    symlink(gateway.dir.join("outside"), pod.join("link"))?;
    shell::read(Command::new("sh").args(["-ec", "mkdir -m 777 open; mkdir -m 755 closed"]).current_dir(pod))?;
    let alice = &format!("alice%{}", gateway.password());
    for (host, login, commands, expected) in [
        (HOST, "alice%wrong", "ls", "LOGON_FAILURE"),
        (HOST, "%", "ls", "ACCESS_DENIED"),
        (HOST, "stranger%pass wörd", "ls", "ACCESS_DENIED"),
        (HOST, "reader%pass wörd", "put outside open/new", "ACCESS_DENIED"),
        (HOST, alice, "put outside closed/new", "ACCESS_DENIED"),
        (HOST, alice, "get link", "NOT_FOUND"),
        ("127.0.0.1", alice, "ls", "negotiation"),
    ] {
        let outcome = gateway.client(host, login, commands).map_err(|error| format!("{error:#}"));
        ensure!(
            outcome.as_ref().is_err_and(|why| why.contains(expected)),
            "{login}: {commands}: {outcome:?}"
        );
    }
    Ok(())
}

fn removal(gateway: &Gateway, pod: &Path) -> anyhow::Result<()> {
    let bob = json!({"name": "bob", "password": "password", "uid": 1003, "gid": 1000, "shares": ["data"]});
    let set_users =
        |users: Value| fs::write(gateway.dir.join("users.json"), json!({"users": users}).to_string());
    let is_admitted = || gateway.client(HOST, "bob%password", "ls").is_ok();
    shell::read(Command::new("mkdir").args(["-m", "777", "bob"]).current_dir(pod))?;
    set_users(json!([gateway.alice, bob]))?;
    // The earlier users are gone too, so Samba restarts.
    let restarts = || -> anyhow::Result<usize> {
        Ok(fs::read_to_string(gateway.dir.join("smb.log"))?.matches("Samba has restarted").count())
    };
    wait::until(DEADLINE, "was the new user known", || Ok(restarts()? == 1 && is_admitted()))?;

    let mut client = Command::new("smbclient");
    client.args([&format!("//{HOST}/data"), "-U", "bob%password"]).env("CLI_FORCE_INTERACTIVE", "1");
    let mut session = client.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let mut input = session.stdin.take().context("the client's input")?;
    input.write_all(b"mkdir bob/before\n")?;
    wait::until(DEADLINE, "did the session work", || Ok(pod.join("bob/before").exists()))?;
    set_users(json!([gateway.alice]))?;
    wait::until(DEADLINE, "did Samba restart", || Ok(restarts()? == 2))?;
    // The client may have noticed the end of its connection, and exited.
    let _ = input.write_all(b"mkdir bob/after\n");
    drop(input);
    session.wait()?;
    ensure!(!pod.join("bob/after").exists() && !is_admitted(), "the removed user still has access");
    gateway.as_alice("ls").map(drop)
}

fn with_linux(guest: &Guest, gateway: &mut Gateway, pod: &Path) -> anyhow::Result<()> {
    guest.run(&format!("PASSWD={} {}touch /mnt/ledger", gateway.password(), gateway.steps[2]))?;
    fs::write(pod.join("7:45?"), "mapped")?;
    guest.run("cp /mnt/7:4* '/mnt/8:00?'")?;
    ensure!(fs::read(pod.join("8:00?"))? == b"mapped", "Linux has changed a name");
    let (file, mut client) = (File::options().write(true).open(pod.join("ledger"))?, guest.spawn(CLIENT)?);
    let mut expect = |command: &str, expected: &str| {
        client.send(command)?;
        let answer = client.line()?;
        ensure!(answer == expected, "{command} over SMB: {answer}, but expected {expected}");
        Ok(())
    };
    let lock = || fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive);
    for round in 1..=3 {
        expect("lock", "ok")?;
        ensure!(lock() == Err(Errno::AGAIN), "the pod got the lock that the SMB client holds");
        expect("unlock", "ok")?;
        lock().context("lock after the SMB client has unlocked")?;
        expect("lock", "busy")?;
        fcntl_lock(&file, FlockOperation::Unlock)?;

        let began = Instant::now();
        gateway.kill("smbd")?;
        ensure!(!gateway.process.wait()?.success(), "the gateway did not report Samba's death");
        gateway.process = Gateway::spawn(&gateway.dir, &gateway.steps[1])?;
        expect("write", "ok")?;
        println!("{STAGE}: the open file was written {:.1} s after the kill", began.elapsed().as_secs_f64());
        ensure!(file.metadata()?.len() == round, "a synced write is missing");
    }
    client.send("end")?;
    client.finish()?;
    guest.run("umount /mnt").map(drop)
}
