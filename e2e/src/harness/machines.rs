//! Simulated machines, each with its own network, mounts, host name and processes.
//!
//! Machine N is `node-N` at 10.0.0.N. Its `/etc`, `/mnt`, `/var/lib` and `/var/log` are directories of the test, so commands can use
//! the addresses and paths of a real installation. The namespaces have no names and no route to the host. They end with the test
//! process, even if it is killed.
//!
//! If the test has created a [`Disk`](super::disk::Disk) in the directory `node-N`, that machine's `/var/lib` is on it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::harness::launch::{Launched, Output};
use crate::harness::net::{Netns, Switch};
use crate::harness::wait;

/// The deadline of any one step. It is generous because other tests run at the same time.
pub const DEADLINE: Duration = Duration::from_secs(120);

/// Where every machine sees the test's directory, which contains the files of all machines.
pub const TEST_DIR: &str = "/run/test";

/// The first process of a machine. Arguments: the test's directory, the host name, the binary under test.
const INIT: &str = r#"
inherited=$(tac /proc/self/mounts)
cd "$1/$2"
cp -a /etc/passwd /etc/group /etc/ld.so.cache etc/
mount -n -t tmpfs tmpfs /run
mkdir /run/test /run/bin
touch /run/bin/holdfast
mount -n --bind "$1" /run/test
mount -n --bind "$3" /run/bin/holdfast
[ ! -d disk ] || mount -n --bind disk "/run/test/$2/var/lib"
# A new mount namespace starts with copies of other tests' mounts, and would keep their filesystems busy.
while read -r source point type _; do
    case "$point:$type:$source" in
        /:* | /usr:*) ;;
        *:fuse* | *:/dev/loop*) umount -n --lazy --no-canonicalize --internal-only "$point" 2> /dev/null || true ;;
    esac
done <<< "$inherited"
for dir in etc mnt var/lib var/log; do mount -n --bind "/run/test/$2/$dir" "/$dir"; done
echo "$2" > /proc/sys/kernel/hostname
echo started
read -r _
"#;

/// A process that keeps namespaces alive until its standard input is closed.
pub(super) struct Namespaces(Child);

impl Namespaces {
    pub fn create(flags: &[&str], script: &str, args: &[&Path]) -> anyhow::Result<Namespaces> {
        let mut command = Command::new("unshare");
        command.args(flags).args(["bash", "-euc", script, "init"]).args(args);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().context("run unshare")?;
        let mut namespaces = Namespaces(child);
        let mut line = String::new();
        BufReader::new(namespaces.0.stdout.take().context("read from unshare")?).read_line(&mut line)?;
        ensure!(line == "started\n", "cannot set up namespaces; the reason is printed above");
        Ok(namespaces)
    }

    pub fn file(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.0.id())
    }

    pub fn net(&self) -> Netns {
        Netns(self.file("ns/net").into())
    }

    fn end(&mut self) -> anyhow::Result<()> {
        drop(self.0.stdin.take());
        wait::until(DEADLINE, "powered off", || Ok(self.0.try_wait()?.is_some()))
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        if let Err(error) = self.end() {
            println!("{error:#}");
        }
    }
}

/// Machines on one network. Dropping them kills all their processes and keeps their files.
pub struct Machines {
    /// The machines, starting with `node-1`.
    pub all: Vec<Machine>,
    /// Its ports have the names of the machines.
    pub switch: Switch,
    _hub: Namespaces,
}

impl Machines {
    /// Starts `count` machines on which `holdfast` is `binary`. Their files are in `dir`, and may exist already.
    pub fn start(dir: &Path, count: u8, binary: &Path) -> anyhow::Result<Machines> {
        let dir = dir.canonicalize().with_context(|| format!("resolve {}", dir.display()))?;
        let binary = binary.canonicalize().with_context(|| format!("resolve {}", binary.display()))?;
        let hub = Namespaces::create(&["--net"], "echo started; read -r _", &[])?;
        let switch = Switch::at(hub.net());
        switch.add_bridge("br0")?;
        let all = (1..=count).map(|number| Machine::start(&dir, number, &binary, &switch));
        Ok(Machines { all: all.collect::<anyhow::Result<_>>()?, switch, _hub: hub })
    }

    /// Plugs a machine into the switch, or drops all its packets without an error.
    pub fn set_connected(&self, index: usize, is_connected: bool) -> anyhow::Result<()> {
        self.switch.set_connected(&self.all[index].name, is_connected)
    }

    /// Connects the first `count` machines to a second switch, `storage`. Machine N gets the address 10.1.0.N on `eth1`.
    pub fn add_second_network(&self, count: usize) -> anyhow::Result<()> {
        self.switch.add_bridge("storage")?;
        for (index, machine) in self.all[..count].iter().enumerate() {
            let pid = machine.namespaces.0.id();
            self.switch
                .hub
                .ip(&format!("link add name second-{index} type veth peer name eth1 netns {pid}"))?;
            self.set_second_port(index, "master storage up")?;
            // A bridge applies no MTU to packets that are still to be segmented.
            machine
                .namespaces
                .net()
                .ip(&format!("addr add 10.1.0.{}/24 dev eth1\nlink set eth1 gso_max_segs 1 up", index + 1))?;
        }
        Ok(())
    }

    /// Changes a machine's port on the second switch, with arguments of `ip link set`.
    pub fn set_second_port(&self, index: usize, settings: &str) -> anyhow::Result<()> {
        self.switch.hub.ip(&format!("link set second-{index} {settings}"))
    }

    /// Creates a CA with these flags, and gives each machine the certificates `metadata`, `agent` and `client` in `dir`.
    pub fn issue_certificates(&self, dir: &str, ca_flags: &str) -> anyhow::Result<()> {
        self.all[0].run(&format!("holdfast cert create-ca {TEST_DIR}/ca {ca_flags}"))?;
        let create = format!("holdfast cert create --ca {TEST_DIR}/ca --node $HOSTNAME");
        // Creating a volume requires the role operator.
        let script = format!(
            "{create} --role metadata {dir}/metadata
             {create} --role agent {dir}/agent
             {create} --role operator {dir}/client"
        );
        self.all.iter().try_for_each(|machine| machine.run(&script).map(drop))
    }

    /// Installs a shell script as a command on every machine.
    pub fn install(&self, name: &str, script: &str) -> anyhow::Result<()> {
        self.all.iter().try_for_each(|machine| {
            let path = machine.path("/run/bin").join(name);
            fs::write(path.with_extension("sh"), script)?;
            // A file that this process has written could be ETXTBSY while another thread is starting a child.
            machine.run(&format!("install /run/bin/{name}.sh /run/bin/{name}")).map(drop)
        })
    }
}

/// One simulated machine.
pub struct Machine {
    /// The host name.
    pub name: String,
    /// The IP address.
    pub address: String,
    dir: PathBuf,
    namespaces: Namespaces,
}

impl Machine {
    fn start(dir: &Path, number: u8, binary: &Path, switch: &Switch) -> anyhow::Result<Machine> {
        let (name, address) = (format!("node-{number}"), format!("10.0.0.{number}"));
        let own = dir.join(&name);
        for part in ["etc", "mnt", "var/lib", "var/log", "login", "output"] {
            fs::create_dir_all(own.join(part)).with_context(|| format!("create {part} of {name}"))?;
            fs::set_permissions(own.join(part), fs::Permissions::from_mode(0o755))?;
        }
        let flags = ["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"];
        let namespaces = Namespaces::create(&flags, INIT, &[dir, Path::new(&name), binary])?;
        switch.plug(&name, &namespaces.net(), &format!("{address}/24"))?;
        Ok(Machine { name, address, dir: own, namespaces })
    }

    /// Translates an absolute path on the machine into one that the test can open.
    pub fn path(&self, path: &str) -> PathBuf {
        PathBuf::from(self.namespaces.file("root") + path)
    }

    /// Starts a bash script as root, in root's home directory. The script ends at the first command that fails.
    pub fn spawn(&self, script: &str) -> anyhow::Result<Job> {
        static JOBS: AtomicU32 = AtomicU32::new(0);
        let number = JOBS.fetch_add(1, Ordering::Relaxed);
        let output = self.dir.join(format!("output/{number:04}"));
        let mut command = Command::new("nsenter");
        for (flag, file) in [("net", "net"), ("mount", "mnt"), ("uts", "uts"), ("pid", "pid_for_children")] {
            command.arg(format!("--{flag}={}", self.namespaces.file(&format!("ns/{file}"))));
        }
        command.args(["bash", "-eu", "-o", "pipefail", "-c"]);
        command.arg(format!("echo $$ > /run/{number}.pid; cd\n{script}"));
        command.env_clear().env("PATH", "/run/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        // The tests must not depend on how full the real machine is.
        command.env(status::variables::KEEP_FREE, "0%").env(status::variables::UNPROTECTED_MOUNT_POINT, "1");
        command.env(status::variables::ALLOW_UNENCRYPTED, "1").env(status::variables::ROLLBACK_WINDOW, "0s");
        command.env("HOME", format!("{TEST_DIR}/{}/login", self.name));
        let [stdout, stderr] = ["out", "err"].map(|stream| Output::to(&output.with_extension(stream)));
        let process = Launched::spawn(&mut command, stdout?, stderr?)?;
        Ok(Job { process, number, title: format!("`{}` on {}", script.trim(), self.name) })
    }

    /// Runs a script to its end and returns its standard output. An exit code other than 0 is an error.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        self.spawn(script)?.finish()
    }

    /// Sends SIGINT to a job of this machine, which must then exit with code 0.
    pub fn stop(&self, job: Job) -> anyhow::Result<()> {
        self.run(&format!("kill -INT $(cat /run/{}.pid)", job.number))?;
        job.finish().map(drop)
    }

    /// Kills a job of this machine.
    pub fn kill(&self, mut job: Job) -> anyhow::Result<()> {
        self.run(&format!("kill -KILL $(cat /run/{}.pid)", job.number))?;
        job.wait().map(drop)
    }

    /// Kills everything that was started on the machine, and detaches its mounts. The machine stays usable.
    pub fn crash(&self) -> anyhow::Result<()> {
        // Its /proc lists only its own processes. The second pass finds those that were forked during the first.
        let script = r#"[ "$HOSTNAME" = "$MACHINE" ]
            for _ in 1 2; do
                for pid in $(cd /proc; echo [0-9]*); do [ $pid = 1 ] || [ $pid = $$ ] || kill -KILL $pid || true; done
            done
            umount --lazy --no-canonicalize /mnt/* || true"#;
        self.run(&format!("MACHINE={}\n{script}", self.name)).map(drop)
    }

    /// Calls `work` on a thread in the machine's network.
    pub fn in_network<T: Send>(&self, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        self.namespaces.net().run(work)
    }

    /// Disconnects the machine and kills its processes, so that its peers see silence instead of a reset.
    pub fn power_off(&mut self) -> anyhow::Result<()> {
        self.namespaces.net().ip("link set eth0 down")?;
        self.namespaces.end()
    }
}

/// A script that was started on a machine.
pub struct Job {
    process: Launched,
    number: u32,
    title: String,
}

impl Job {
    /// Waits for a line of standard output that starts with `ready`.
    pub fn wait_ready(&mut self) -> anyhow::Result<()> {
        self.process.wait_ready(1, DEADLINE).map(drop).with_context(|| self.describe())
    }

    /// Whether the script has not ended yet.
    pub fn is_running(&mut self) -> anyhow::Result<bool> {
        Ok(self.process.child.try_wait()?.is_none())
    }

    /// Waits for the script to end.
    pub fn wait(&mut self) -> anyhow::Result<ExitStatus> {
        self.process.wait(DEADLINE).with_context(|| self.describe())
    }

    /// Waits for the script to end and returns its standard output. An exit code other than 0 is an error.
    pub fn finish(mut self) -> anyhow::Result<String> {
        let status = self.wait()?;
        ensure!(status.success(), "{}{status}", self.describe());
        Ok(self.process.stdout.text())
    }

    /// Standard output so far, followed by standard error.
    pub fn printed(&self) -> String {
        self.process.stdout.text() + &self.process.stderr.text()
    }

    fn describe(&self) -> String {
        format!("{} printed:\n{}", self.title, self.printed())
    }
}
