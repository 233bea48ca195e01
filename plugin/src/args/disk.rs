//! Arguments of `disk` and `node`.

use clap::{Parser, Subcommand};

use super::ServerArg;

/// Arguments of `disk`.
#[derive(Parser, Debug)]
pub struct DiskArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: DiskWhat,
}

/// The subcommands of `disk`.
#[derive(Subcommand, Debug)]
pub enum DiskWhat {
    /// List all disks, including missing ones.
    List {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one disk.
    #[command(alias = "describe")]
    Show {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Set the device class of a disk, if the detected one is wrong.
    ///
    /// Virtual SSDs often claim to be hard disks. The data of volumes that ask for a class moves if the disk no longer has it.
    Class {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,

        /// The class, or `auto` for the one that the disk's agent reports.
        #[arg(value_parser = ["nvme", "ssd", "hdd", "auto"], ignore_case = true)]
        class: String,
    },
    /// Move all data off a disk and keep it empty.
    ///
    /// The data keeps its full redundancy during the move. The disk stays in the cluster, and `disk undrain` lets it store
    /// data again.
    Drain {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,

        /// Wait until the disk is empty; exit with code 1 if the job fails or is canceled.
        #[arg(long)]
        wait: bool,
    },
    /// Let a draining or drained disk store data again.
    Undrain {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,
    },
    /// Move all data off a working disk, then retire the disk.
    ///
    /// Keep the disk attached until the job is done. A retired disk must be erased before it can be used again.
    /// For a disk that no longer works, use `disk fail`; for a node that is already gone, use `node fail`.
    #[command(visible_alias = "delete")]
    Remove {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,

        /// Wait until the disk is retired; exit with code 1 if the job fails or is canceled.
        #[arg(long)]
        wait: bool,
    },
    /// Retire a broken disk at once, and rebuild its data from the other copies.
    ///
    /// This cannot be undone. If the disk holds the only complete copy of any data, the command first searches
    /// all other disks for that data, and fails if some of it exists nowhere else. For a disk that still works,
    /// `disk remove` is safer.
    Fail {
        /// ID or path of the disk, as shown by `holdfast disk list`.
        disk: String,

        /// Retire the disk even if data is lost, and list the affected files and snapshots.
        ///
        /// Reading the lost parts of those files fails with EIO. All other data stays readable.
        #[arg(long)]
        accept_data_loss: bool,

        /// Change nothing, and list the files and snapshots that this command would leave unreadable.
        #[arg(long)]
        dry_run: bool,

        /// Print the list of --dry-run as JSON.
        #[arg(long, requires = "dry_run")]
        json: bool,

        /// Do not ask for confirmation at a terminal.
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Move data from fuller disks to emptier ones.
    ///
    /// A cluster also does this automatically when the usage of its disks differs by 10 percentage points.
    Rebalance {
        /// Wait until the job ends; exit with code 1 if it fails or is canceled.
        #[arg(long)]
        wait: bool,
    },
}

/// Arguments of `node`.
#[derive(Parser, Debug)]
pub struct NodeArgs {
    /// The server.
    #[command(flatten)]
    pub server: ServerArg,

    /// The subcommand.
    #[command(subcommand)]
    pub what: NodeWhat,
}

/// The arguments of `node stretch`.
#[derive(clap::Args, Debug)]
pub struct StretchArgs {
    /// Turn stretch mode on, with these two zones as the data centers.
    #[arg(long, value_name = "ZONE,ZONE", value_delimiter = ',', requires = "witness_zone")]
    pub zones: Vec<String>,

    /// The zone of the witness.
    #[arg(long, value_name = "ZONE", requires = "zones")]
    pub witness_zone: Option<String>,

    /// Turn stretch mode off. Missing copies are then rebuilt in any zone.
    #[arg(long, conflicts_with_all = ["zones", "witness_zone"])]
    pub off: bool,

    /// Print JSON instead of a table; `null` if stretch mode is off.
    #[arg(long)]
    pub json: bool,
}

/// The subcommands of `node`.
#[derive(Subcommand, Debug)]
pub enum NodeWhat {
    /// List the storage nodes, with their zones and what each drain is waiting for.
    List {
        /// List the refused nodes instead, as `node revoked` does.
        #[arg(long)]
        revoked: bool,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Show one storage node.
    #[command(alias = "describe")]
    Show {
        /// Name of the node, as shown by `holdfast node list`.
        node: String,

        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Set the zone of a node.
    ///
    /// The copies of each file are spread over zones, and reads prefer a copy in their own zone.
    Set {
        /// Name of the node, as shown by `holdfast node list`, or of a connected node that only mounts volumes.
        node: String,

        /// Name of the zone, such as a rack or a data center, or `none`.
        #[arg(long)]
        zone: String,
    },
    /// Show or change stretch mode, in which the cluster spans two data centers.
    ///
    /// The cluster then continues when either data center, or the link between them, fails. Each needs two storage nodes and two
    /// metadata replicas, and a fifth replica, the witness, runs in a third zone. New volumes get two copies in each data center.
    /// Existing volumes keep their number of copies, which a rebalance divides between the data centers.
    Stretch(StretchArgs),
    /// Prepare nodes for a reboot or a shutdown.
    ///
    /// A node is drained once all data survives its loss. Only data that would not survive is copied, so some
    /// files lack one copy while the node is off. To move all data off a node, use `disk remove` on its disks.
    Drain {
        /// Names of the nodes, as shown by `holdfast node list`.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,

        /// Wait until the nodes can be stopped; exit with code 1 if the drain is canceled.
        #[arg(long)]
        wait: bool,
    },
    /// Return draining or drained nodes to normal use.
    Undrain {
        /// Names of the nodes, as shown by `holdfast node list`.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Declare that stopped nodes will not return, so that the rebuild starts now.
    ///
    /// Like `disk fail`, this copies nothing from the nodes: their data is rebuilt from the other copies, without the usual wait of
    /// 10 minutes. A node that is still online is refused. To move data off a working disk, use `disk remove`.
    ///
    /// Nodes without disks can be removed too. The sessions of a removed node end, except those that may have unsynced writes, and
    /// `cache drop` no longer waits for it.
    #[command(visible_aliases = ["fail", "delete"])]
    Remove {
        /// Names of the nodes, as shown by `holdfast node list` or `holdfast session list`.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Refuse the certificates of nodes, for example because they were stolen.
    ///
    /// The mounts of a revoked node wait, and other nodes can take its volumes. Its disks go offline.
    /// Metadata replicas are not affected. `node admit` undoes this.
    Revoke {
        /// Names of the nodes, as in their certificates.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// Accept the certificates of revoked nodes again.
    Admit {
        /// Names of the nodes, as shown by `holdfast node revoked`.
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<String>,
    },
    /// List the nodes that are refused, because they were revoked or deleted from Kubernetes.
    Revoked {
        /// Print JSON instead of a table.
        #[arg(long)]
        json: bool,
    },
    /// Set the zone of a node, as `node set --zone` does.
    Zone {
        /// Name of the node, as shown by `holdfast node list`, or of a connected node that only mounts volumes.
        node: String,

        /// Name of the zone, such as a rack or a data center, or `none`.
        zone: String,
    },
}
