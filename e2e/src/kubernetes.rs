//! `cargo xtask e2e`: a real Kubernetes on this machine with Holdfast in it, and tests for this cluster and any other.

mod checks;
mod cluster;
mod images;
mod lab;
mod outages;
mod release;
mod snapshotter;
pub mod stage;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tooling::go_tools::Module;
use tooling::tree::NAMESPACE;
use tooling::{image, kubernetes, setup};

use cluster::Cluster;
use lab::Lab;

/// What test pods are made of in the lab.
const TEST_IMAGE: &str = "holdfast.test/busybox:1";

/// A start that takes longer than this has failed; it takes seconds.
const NODES_MAX: Duration = Duration::from_secs(120);

/// Arguments of `e2e`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Start a Kubernetes lab with Holdfast, and write `kubeconfig` and `bin/kubectl` to its directory.
    Up(Up),
    /// Stop a lab and remove its directory.
    Down {
        /// The directory of the lab.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Load a new Holdfast image onto the nodes of a running lab.
    Load {
        /// The directory of the lab.
        #[arg(long)]
        dir: PathBuf,
        /// Use this binary instead of a release build.
        #[arg(long, value_name = "FILE")]
        binary: Option<PathBuf>,
        /// The tag of the image.
        #[arg(long, default_value = image::VERSION)]
        tag: String,
    },
    /// Test Holdfast on a cluster.
    Run {
        /// The kubeconfig of the cluster. [default: $KUBECONFIG]
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
        /// The image of the test pods, which needs a shell.
        #[arg(long, default_value = TEST_IMAGE)]
        image: String,
        /// Run only these tests.
        names: Vec<String>,
    },
    /// Build the lab's Go programs and print their directories.
    Tools {
        /// The Go modules to build.
        #[arg(default_value = "cluster")]
        modules: Vec<Module>,
    },
}

/// Arguments of `e2e up`.
#[derive(clap::Args, Clone, Debug)]
pub struct Up {
    /// A new directory for the lab's state. It must be on a disk, not on tmpfs.
    #[arg(long)]
    pub dir: PathBuf,
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Use this binary instead of a release build.
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// Load the images, but do not install Holdfast.
    #[arg(long)]
    pub empty: bool,
    /// Build Kubernetes from the Go modules in e2e/tools even if prebuilt binaries are available.
    #[arg(long)]
    pub from_source: bool,
    /// Give nodes, pods and Services IPv6 addresses instead of IPv4 addresses.
    #[arg(long)]
    pub ipv6: bool,
    /// Admit system priority classes without a ResourceQuota. The chart of release 0.1 needs this.
    #[arg(long)]
    pub no_priority_limit: bool,
}

/// Runs one of the commands.
pub fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Up(args) => up(args),
        Command::Down { dir } => down(dir),
        Command::Load { dir, binary, tag } => {
            load(dir, binary.as_deref(), tag)?;
            println!(
                "every node has holdfast.test/holdfast:{tag}; helm upgrade --set-string image.tag={tag} takes it"
            );
            Ok(())
        }
        Command::Run { kubeconfig, image, names } => {
            let from_environment = || std::env::var_os("KUBECONFIG").map(PathBuf::from);
            let kubeconfig = kubeconfig
                .clone()
                .or_else(from_environment)
                .context("name a cluster: --kubeconfig FILE, or KUBECONFIG")?;
            let cluster = Cluster::new(&kubeconfig)?;
            let _turn = tooling::turn::take(tooling::turn::Need::Suite, "e2e run")?;
            let tally = checks::run(&cluster, image, names)?;
            println!("{tally}");
            ensure!(tally.failed.is_empty(), "{} tests failed", tally.failed.len());
            Ok(())
        }
        Command::Tools { modules } => {
            for module in modules {
                println!("{}", module.build()?.display());
            }
            Ok(())
        }
    }
}

/// Refuses a machine that cannot run a node, with what to do about it.
fn check_machine() -> anyhow::Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "a node of Kubernetes needs root: run this as root");
    let missing = setup::missing(setup::KUBERNETES);
    if !missing.is_empty() {
        bail!("Debian packages are missing: apt-get install --no-install-recommends {}", missing.join(" "));
    }
    println!("e2e: this machine has cgroup v{}", lab::cgroups::version()?);
    Ok(())
}

/// Starts a cluster, and Holdfast in it.
pub fn up(args: &Up) -> anyhow::Result<()> {
    check_machine()?;
    let lab = Lab::prepare(args)?;
    let tools = kubernetes::binaries(args.from_source)?;
    let sidecars = Module::Sidecars.build()?;
    lab.link(&[tools.join("kubectl"), kubernetes::helm()?])?;
    let program = image::program(args.binary.as_deref())?;
    lab.link_plugin(&args.binary.clone().unwrap_or_else(tooling::tree::holdfast))?;
    let began = Instant::now();
    let say = |what: &str| println!("e2e: {:5.1} s  {what}", began.elapsed().as_secs_f64());
    lab.start(args.nodes, &tools)?;
    // The control plane starts meanwhile; the nodes wait for the images.
    let made = images::write_product(&lab.images(), &program, image::VERSION)
        .and_then(|_| images::write_all(&lab.images(), &sidecars))
        .inspect(|()| say("images made"));
    let dir = lab.dir().display();
    made.and_then(|()| serve(&lab, args, say)).with_context(|| {
        format!(
            "the cluster stays for you to look into, with logs in {dir}/log and {dir}/node*/var/log; \
             end it with `cargo xtask e2e down --dir {dir}`"
        )
    })?;
    println!("export KUBECONFIG={dir}/kubeconfig PATH={dir}/bin:$PATH");
    Ok(())
}

fn serve(lab: &Lab, args: &Up, say: impl Fn(&str)) -> anyhow::Result<()> {
    lab.wait_served()?;
    say("API server ready");
    let cluster = Cluster::new(&lab.kubeconfig())?;
    for node in 1..=args.nodes {
        let node = format!("node/node{node}");
        cluster.wait(NODES_MAX, &["wait", "--for=create", &node])?;
        cluster.wait(NODES_MAX, &["wait", "--for=condition=Ready", &node])?;
    }
    say("nodes ready");
    if !args.empty {
        let began = Instant::now();
        release::install(&cluster, &[])?;
        release::wait_ready(&cluster)?;
        say(&format!("Holdfast ready, {:.1} s after `helm install`", began.elapsed().as_secs_f64()));
    }
    Ok(())
}

/// Imports an image of `binary`, or of the binary under test, on all nodes of the lab in `dir`.
fn load(dir: &Path, binary: Option<&Path>, tag: &str) -> anyhow::Result<()> {
    let lab = Lab::in_folder(dir)?;
    let archive = images::write_product(&lab.images(), &image::program(binary)?, tag)?;
    lab.import(&archive)?;
    std::fs::remove_file(&archive).context("remove the image archive")
}

/// Ends the cluster of a folder.
pub fn down(dir: &Path) -> anyhow::Result<()> {
    Lab::in_folder(dir)?.end()
}
