//! A cluster on this machine: everything that runs for it is below one process, and everything that it keeps in one folder.

pub mod cgroups;
pub mod loop_devices;
mod network;

use std::fs::{self, File, Permissions};
use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tooling::{shell, tree};

use self::loop_devices::LoopDevices;
use self::network::{IPV4, IPV6, Network};
use super::Up;
use crate::harness::wait;

/// Files of `lab/` that the lab reads while it runs: copies, so that the tree may change meanwhile.
const FILES: &[&str] = &[
    "cluster.sh",
    "boot.sh",
    "cgroups.sh",
    "node.sh",
    "on-node.sh",
    "runc.sh",
    "audit.yaml",
    "containerd.toml",
    "kubelet.yaml",
    "kube-proxy.yaml",
];

/// `OVERLAYFS_SUPER_MAGIC` of statfs(2).
const OVERLAYFS: i64 = 0x794c_7630;

/// Its first process is there in milliseconds.
const START_MAX: Duration = Duration::from_secs(10);

/// The API server is there in seconds.
const SERVED_MAX: Duration = Duration::from_secs(90);

/// The kernel ends many processes, and closes what they had open.
const END_MAX: Duration = Duration::from_secs(60);

/// A cluster in a folder.
pub struct Lab {
    dir: PathBuf,
}

impl Lab {
    /// The lab that was started in `dir`.
    pub fn in_folder(dir: &Path) -> anyhow::Result<Lab> {
        let dir = fs::canonicalize(dir).with_context(|| format!("look into {}", dir.display()))?;
        ensure!(dir.join("cluster.sh").is_file(), "{} is no folder of a lab", dir.display());
        Ok(Lab { dir })
    }

    /// Prepares the lab's directory. Nothing runs yet.
    pub fn prepare(args: &Up) -> anyhow::Result<Lab> {
        let (dir, nodes) = (args.dir.as_path(), args.nodes);
        if let Ok(lab) = Lab::in_folder(dir) {
            ensure!(
                lab.process()?.is_none(),
                "a lab runs in {0} already: end it with `cargo xtask e2e down --dir {0}`",
                dir.display()
            );
            lab.end()?;
        }
        let used = dir.exists() && fs::read_dir(dir)?.next().is_some();
        ensure!(!used, "{} is not empty: name a folder for the lab alone", dir.display());
        fs::create_dir_all(dir).with_context(|| format!("make {}", dir.display()))?;
        ensure!(
            rustix::fs::statfs(dir)?.f_type != OVERLAYFS,
            "{} is on an overlay, as in a container, where no container has its own: name a folder on a disk",
            dir.display()
        );
        // It holds tokens that may do everything.
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        for name in FILES.iter().copied().chain((!args.no_priority_limit).then_some("admission.yaml")) {
            fs::copy(tree::root().join("e2e/src/kubernetes/lab").join(name), dir.join(name))
                .with_context(|| format!("copy {name}"))?;
        }
        let lab = Lab::in_folder(dir)?;
        let mut folders: Vec<String> = ["root", "tools", "log", "images", "bin"].map(String::from).into();
        for node in 1..=nodes {
            folders.extend(["mnt", "var/lib", "var/log", "var/tmp"].map(|name| format!("node{node}/{name}")));
        }
        for folder in folders {
            fs::create_dir_all(lab.dir.join(folder)).context("make the folders of the lab")?;
        }
        for node in 1..=nodes {
            symlink("/run", lab.dir.join(format!("node{node}/var/run"))).context("link /var/run")?;
        }
        symlink("../on-node.sh", lab.dir.join("bin/on-node")).context("link on-node")?;
        let network = if args.ipv6 { &IPV6 } else { &IPV4 };
        fs::write(lab.dir.join("network.sh"), network.script()).context("write the address plan")?;
        lab.write_access(nodes, network)?;
        Ok(lab)
    }

    /// Writes the key of the cluster, and its tokens with their rights.
    fn write_access(&self, nodes: u8, network: &Network) -> anyhow::Result<()> {
        let certificate = |words: &str| {
            let mut openssl = Command::new("openssl");
            openssl.current_dir(&self.dir).args(["req", "-x509", "-nodes", "-days", "3650"]);
            shell::read(openssl.args(words.split(' '))).map(drop)
        };
        certificate(
            "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -keyout ca.key -out ca.crt -subj /CN=lab",
        )?;
        // The API server's, for its clients and for kubelets. Some clients refuse an authority that is a server itself.
        let names = "DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc,DNS:localhost";
        let addresses = format!("IP:127.0.0.1,IP:{},IP:{}", network.api, network.api_service);
        certificate(&format!(
            "-key ca.key -CA ca.crt -CAkey ca.key -out server.crt -subj /O=system:masters/CN=kube-apiserver \
             -extensions usr_cert -addext subjectAltName={names},{addresses}"
        ))?;
        let authority = shell::read(Command::new("base64").arg("--wrap=0").arg(self.dir.join("ca.crt")))?;
        let kubeconfig = |file: &str, server: &str, token: &str| {
            let text = format!(
                "apiVersion: v1\nkind: Config\ncurrent-context: lab\n\
                 clusters: [{{name: lab, cluster: {{server: \"{server}\", certificate-authority-data: {authority}}}}}]\n\
                 users: [{{name: lab, user: {{token: \"{token}\"}}}}]\n\
                 contexts: [{{name: lab, context: {{cluster: lab, user: lab}}}}]\n"
            );
            write_secret(&self.dir.join(file), &text)
        };
        let admin = token()?;
        let mut tokens = format!("{admin},admin,admin,system:masters\n");
        kubeconfig("admin.kubeconfig", &network.api_url(), &admin)?;
        // A port that is free now; `way_in` takes it.
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        kubeconfig("kubeconfig", &format!("https://127.0.0.1:{port}"), &admin)?;
        fs::write(self.dir.join("port"), port.to_string()).context("note the port")?;
        for node in 1..=nodes {
            let of_node = token()?;
            tokens.push_str(&format!("{of_node},system:node:node{node},node{node},system:nodes\n"));
            kubeconfig(&format!("node{node}/kubeconfig"), &network.api_url(), &of_node)?;
        }
        write_secret(&self.dir.join("tokens.csv"), &tokens)
    }

    /// Makes `program` the lab's `kubectl holdfast`.
    pub fn link_plugin(&self, program: &Path) -> anyhow::Result<()> {
        symlink(std::path::absolute(program)?, self.dir.join("bin/kubectl-holdfast"))
            .context("link the kubectl plugin")
    }

    /// Links programs into the lab's folder, for its users.
    pub fn link(&self, programs: &[PathBuf]) -> anyhow::Result<()> {
        for program in programs {
            let name = program.file_name().context("a program has a name")?;
            symlink(program, self.dir.join("bin").join(name)).context("link a program")?;
        }
        Ok(())
    }

    /// Starts everything, with the programs in `tools`, and returns when the machine knows its first process.
    pub fn start(&self, nodes: u8, tools: &Path) -> anyhow::Result<()> {
        let mut unshare = Command::new("setsid");
        unshare.args(["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--fork"]);
        unshare.arg(self.dir.join("cluster.sh")).arg(&self.dir).arg(tools).arg(nodes.to_string());
        let mut first = self.spawn("cluster", &mut unshare)?;
        let pid = wait::until_some(START_MAX, "was there a first process", || {
            if let Some(status) = first.try_wait()? {
                bail!("the lab ended at once ({status}):\n{}", self.log("cluster"));
            }
            self.process()
        })?;
        // Of the lab's process namespace, so that it ends with it, but with the machine's network.
        let port = fs::read_to_string(self.dir.join("port")).context("read the port")?;
        let mut way_in = Command::new("setsid");
        way_in.args(["nsenter", "--pid", "--target", &pid.as_raw_nonzero().to_string(), "socat"]);
        way_in.arg(format!("TCP-LISTEN:{port},bind=127.0.0.1,fork,reuseaddr"));
        way_in.arg("UNIX-CONNECT:api.sock");
        self.spawn("way-in-of-machine", &mut way_in)?;
        Ok(())
    }

    /// Waits until the API server answers.
    pub fn wait_served(&self) -> anyhow::Result<()> {
        wait::until(SERVED_MAX, "was the API server ready", || {
            ensure!(self.process()?.is_some(), "the lab ended:\n{}", self.log("cluster"));
            Ok(self.dir.join("served").exists())
        })
    }

    fn spawn(&self, log: &str, command: &mut Command) -> anyhow::Result<Child> {
        let log = File::create(self.dir.join("log").join(format!("{log}.log"))).context("make a log")?;
        command.current_dir(&self.dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("start `{}`", shell::shown(command)))
    }

    fn log(&self, name: &str) -> String {
        fs::read_to_string(self.dir.join("log").join(format!("{name}.log"))).unwrap_or_default()
    }

    /// Puts an image into the store of each node.
    pub fn import(&self, archive: &Path) -> anyhow::Result<()> {
        for node in self.nodes()? {
            let mut import = Command::new(self.dir.join("bin/on-node"));
            import.args([&node, "ctr", "--namespace=k8s.io", "images", "import", "-"]);
            import.stdin(File::open(archive).context("open the image")?);
            let output = import.output().context("start ctr")?;
            ensure!(output.status.success(), "node {node} took no image: {}", shell::printed(&output));
        }
        Ok(())
    }

    fn nodes(&self) -> anyhow::Result<Vec<String>> {
        let mut nodes = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            nodes.extend(
                entry?
                    .file_name()
                    .to_string_lossy()
                    .strip_prefix("node")
                    .and_then(|number| number.parse::<u8>().is_ok().then(|| number.to_owned())),
            );
        }
        Ok(nodes)
    }

    /// What a shell script prints within the lab, beside its nodes. Its folder is /srv there.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        let pid = self.process()?.with_context(|| format!("no lab runs in {}", self.dir.display()))?;
        let mut enter = Command::new("nsenter");
        enter.args([
            "--target",
            &pid.as_raw_nonzero().to_string(),
            "--mount",
            "--net",
            "--pid",
            "--uts",
            "--ipc",
        ]);
        shell::read(enter.args(["--", "bash", "-euc", script]))
    }

    /// The path of the network namespace in which the API server listens.
    pub fn network_path(&self) -> anyhow::Result<PathBuf> {
        let pid = self.process()?.with_context(|| format!("no lab runs in {}", self.dir.display()))?;
        Ok(format!("/proc/{}/ns/net", pid.as_raw_nonzero()).into())
    }

    /// Its folder, from the root.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Copies the logs of Kubernetes and of the pods that still exist into a directory.
    pub fn copy_logs(&self, to: &Path) -> anyhow::Result<()> {
        let of_nodes = self.nodes()?.into_iter().map(|node| format!("node{node}/var/log"));
        let mut copy = Command::new("cp");
        copy.current_dir(&self.dir).args(["--recursive", "--parents", "log"]).args(of_nodes).arg(to);
        shell::read(&mut copy).map(drop)
    }

    /// Where the lab's images are written.
    pub fn images(&self) -> PathBuf {
        self.dir.join("images")
    }

    /// How programs of the machine reach the cluster.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    /// The number of its first process, as long as that lives.
    fn process(&self) -> anyhow::Result<Option<Pid>> {
        let Some((pid, started)) = self.noted() else { return Ok(None) };
        Ok((start_time(pid) == Some(started)).then_some(pid))
    }

    /// Number and start time of its first process: after a restart of the machine another one may have the number.
    fn noted(&self) -> Option<(Pid, u64)> {
        let noted = fs::read_to_string(self.dir.join("pid")).ok()?;
        let (pid, started) = noted.trim().split_once(' ')?;
        Some((Pid::from_raw(pid.parse().ok()?)?, started.parse().ok()?))
    }

    /// Ends all that runs for it, and removes its folder. A lab that does not run any more is cleared too.
    pub fn end(self) -> anyhow::Result<()> {
        let of_node = |node: &String| LoopDevices::of_node(&self.dir.join(format!("node{node}")));
        let devices: Vec<LoopDevices> = self.nodes()?.iter().map(of_node).collect();
        if let Some((pid, started)) = self.noted() {
            // The descriptor stays with the process that has this start time.
            if let Ok(process) = pidfd_open(pid, PidfdFlags::empty())
                && start_time(pid) == Some(started)
            {
                pidfd_send_signal(&process, Signal::KILL).context("end the lab's first process")?;
            }
            wait::until(END_MAX, "was the lab ended", || Ok(start_time(pid) != Some(started)))?;
            let groups = format!("holdfast-e2e-{}", pid.as_raw_nonzero());
            // The last processes leave theirs a little later.
            wait::until(END_MAX, "were the lab's cgroups empty", || cgroups::remove(&groups))?;
        }
        devices.into_iter().try_for_each(LoopDevices::detach)?;
        // Below a mount the driver leaves an immutable directory.
        let mut free = Command::new("chattr");
        free.args(["-R", "-f", "-i"]).arg(&self.dir);
        let _ = shell::output(&mut free); // `rm` says what is left
        let mut remove = Command::new("rm");
        shell::read(remove.args(["--recursive", "--force", "--one-file-system"]).arg(&self.dir))?;
        Ok(())
    }
}

/// When a process was started, in ticks since the machine was; `None` if there is none.
fn start_time(pid: Pid) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    // The name, in parentheses, may hold anything; the start is field 22 of proc_pid_stat(5), and the 20th after it.
    stat.rsplit_once(')')?.1.split_whitespace().nth(19)?.parse().ok()
}

/// 128 random bits.
fn token() -> anyhow::Result<String> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes)).context("make a token")?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}

fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    fs::set_permissions(path, Permissions::from_mode(0o600)).context("keep a secret")
}
