//! `cargo xtask cluster`: a cluster of several nodes on this machine, each process in a network namespace of its own,
//! with fault injection.

mod disk;
mod lab;
mod net;

use std::path::PathBuf;

use anyhow::{Context, ensure};
use tooling::tree;

pub use disk::{end_disks, while_disks_are_slow, while_disks_hang};
pub use lab::{Lab, SHARED_VOLUME, Shape, Target};

/// Arguments of `cluster`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Clone, Debug)]
enum Command {
    /// Start a cluster. Client N mounts a volume on DIR/client-N/mnt; with --shared, all mount the same volume.
    Up(Up),
    /// Kill processes with SIGKILL and start them again.
    Kill(Of),
    /// Kill processes with SIGKILL; `resume` starts them again.
    Stop(Of),
    /// Start processes that were stopped.
    Resume(Of),
    /// Remove all data of stopped agents and metadata replicas.
    Wipe(Of),
    /// Start one more agent.
    AddAgent {
        /// The directory of the cluster.
        #[arg(long)]
        dir: PathBuf,
        /// The number of the agent.
        number: u8,
    },
    /// Stop processes with SIGSTOP.
    Freeze(Of),
    /// Resume frozen processes.
    Thaw(Of),
    /// Partition processes from all others: packets are dropped without an error.
    Cut(Of),
    /// End a partition.
    Heal(Of),
    /// Cut the power: kill processes, lose what their disks had not flushed, and start them again.
    Power(Of),
    /// Stop a cluster and remove its directory.
    Down {
        /// The directory of the cluster.
        #[arg(long)]
        dir: PathBuf,
    },
    /// Serve a disk that simulates power cuts. `up` starts this command.
    #[command(hide = true)]
    Disk {
        /// The directory in which the disk is mounted.
        dir: PathBuf,
        /// The size of the disk.
        bytes: u64,
    },
}

impl Command {
    /// The same with the current leader's own name in its place, which is printed: the leader changes.
    fn named(mut self) -> anyhow::Result<Command> {
        if let Command::Kill(of)
        | Command::Stop(of)
        | Command::Freeze(of)
        | Command::Cut(of)
        | Command::Power(of) = &mut self
        {
            let named = Lab::find(&of.dir)?.name(&of.target)?;
            if named != of.target {
                println!("{} leads", named);
            }
            of.target = named;
        }
        Ok(self)
    }
}

/// What `up` starts.
#[derive(clap::Args, Clone, Debug)]
struct Up {
    /// A new directory for the cluster's state.
    #[arg(long)]
    dir: PathBuf,
    /// Use this binary instead of a release build.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    #[command(flatten)]
    shape: Shape,
}

/// Of what.
#[derive(clap::Args, Clone, Debug)]
struct Of {
    /// The directory of the cluster.
    #[arg(long)]
    dir: PathBuf,
    /// metadata-N, agent-N or client-N, counted from 1; node-N for all processes with that number; `leader` for the
    /// metadata leader; or `all`.
    target: Target,
}

/// Runs one of the commands.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let at = |of: &Of| Lab::find(&of.dir);
    match &args.command.clone().named()? {
        Command::Up(Up { dir, binary, shape }) => {
            let program = match binary {
                Some(binary) => {
                    binary.canonicalize().with_context(|| format!("find {}", binary.display()))?
                }
                None => {
                    tooling::build::release()?;
                    tree::holdfast()
                }
            };
            ensure!(
                !dir.exists(),
                "{} is there already; give a new folder, or end its cluster first",
                dir.display()
            );
            let lab = Lab::start(dir, &program, shape)?;
            for (client, mount) in lab.mounts() {
                println!("{client}: volume on {}", mount.display());
            }
            Ok(())
        }
        Command::Kill(of) => at(of)?.kill(&of.target),
        Command::Stop(of) => at(of)?.stop(&of.target),
        Command::Resume(of) => at(of)?.resume(&of.target),
        Command::Wipe(of) => at(of)?.wipe(&of.target),
        Command::AddAgent { dir, number } => Lab::find(dir)?.add_agent(*number),
        Command::Freeze(of) => at(of)?.freeze(&of.target),
        Command::Thaw(of) => at(of)?.thaw(&of.target),
        Command::Cut(of) => at(of)?.cut(&of.target),
        Command::Heal(of) => at(of)?.heal(&of.target),
        Command::Power(of) => {
            println!("{} blocks were not flushed and are gone", at(of)?.power(&of.target)?);
            Ok(())
        }
        Command::Down { dir } => Lab::find(dir)?.down(),
        Command::Disk { dir, bytes } => disk::serve(dir, *bytes),
    }
}
