//! The JSON documents that servers return on their admin socket and to the operator.
//!
//! Their field names and values are a released interface. Add fields with `#[serde(default)]`, so that reports of older
//! servers still parse. This crate contains only types, so that the operator can use it without compiling a server.
//!
//! | module | has |
//! |---|---|
//! | `report` | the status document, [`Report`] |
//! | `problem` | what is wrong: a code for programs, and a message for people |
//! | `released` | the frozen phrases by which releases without codes recognize problems |
//! | `overview`, `members` | claims, nodes and disks in one document; what each process reports to the leader |
//! | `api`, `finding` | the envelopes of the JSON API; the findings of `holdfast doctor` |
//! | `kubernetes` | claims, classes and gateways as the API shows them; requests that change claims |
//! | `backup` | the protection of metadata backups |
//! | `volume_backup` | requests about volume backups, their targets, plans and restores, and their state |
//! | `damage` | what can be read, and with how many copies |
//! | `growth` | whether a volume gets more copies as nodes join |
//! | `survival` | the lost disks, nodes and zones that files survive with their metadata |
//! | `location` | where the data of a volume is, and the space of each device class |
//! | `space` | what the used space of the disks holds |
//! | `bucket` | the state of the bucket, and the temperature of data |
//! | `activity` | the read cache of a process; the hits, limits and waits of each volume |
//! | `cache` | the request that empties read caches |
//! | `certificate` | the state of a process's certificate |
//! | `devices` | the device sets that the operator passes to agents; the rules for patterns of devices |
//! | `network` | the connections of a process, and their transports |
//! | `sizing` | the threads and the memory budget of a process |
//! | `variables` | environment variables that the operator sets for servers |
//! | `sessions`, `locks` | entries of the session and lock listings |
//! | `leases` | the leases of shared mounts, and the files that are contended |
//! | `metadata_disk` | the disk under a metadata replica: its latency, and whether it hangs |
//! | `disk_copies` | the copies of the metadata on the data disks |
//! | `lag` | a metadata replica that stays behind its leader |
//! | `disk_file` | the warning that a disk file is nearly full, although its filesystem has room |
//! | `partitions`, `servers`, `spread` | the partitions of the metadata; the sets of servers that store them; which set gets which |
//! | `stretch` | two data centers with a witness: the setting, its state and its weaknesses |
//! | `quota` | the quota request and its response |
//! | `admin`, `marks` | requests that move data, jobs and storage nodes; spot and tainted nodes |
//! | `volume` | requests to list, create, resize and delete volumes |
//! | `modify`, `options` | the request that modifies a volume; the table of volume options, and their values |
//! | `snapshot` | requests about snapshots, and their reports |
//! | `replication` | requests about other sites and replications, and their state |
//! | `keys` | requests about the earlier keys of encrypted volumes |
//! | `conflict` | requests about the conflicts of two-way replication |
//! | `access`, `node_access` | requests that revoke and admit nodes; the volumes that each node may use |
//! | `text` | durations, counts and lists in sentences |
//! | `token`, `ca` | requests about join tokens; the rotation of the CA and its phases |
//! | `states` | the macro that defines states with their names in JSON |
//! | `scrub` | requests to the scrub, and its settings |

#[macro_use]
mod states;

pub mod access;
pub mod activity;
pub mod admin;
pub mod api;
pub mod backup;
pub mod bucket;
pub mod ca;
pub mod cache;
mod certificate;
pub mod conflict;
pub mod damage;
pub mod devices;
pub mod disk_copies;
pub mod disk_file;
pub mod finding;
pub mod growth;
pub mod keys;
pub mod kubernetes;
pub mod lag;
mod leases;
pub mod location;
mod locks;
pub mod marks;
pub mod members;
pub mod metadata_disk;
pub mod modify;
pub mod network;
pub mod node_access;
pub mod options;
pub mod overview;
pub mod partitions;
pub mod problem;
pub mod quota;
pub mod released;
pub mod replication;
mod report;
pub mod scrub;
pub mod servers;
mod sessions;
pub mod sizing;
pub mod snapshot;
pub mod space;
pub mod spread;
pub mod stretch;
pub mod survival;
pub mod text;
pub mod token;
pub mod variables;
pub mod volume;
pub mod volume_backup;

pub use certificate::CertificateReport;
pub use leases::{ContendedReport, LateCause, LateHolderReport, LateOutcome, LeaseReport, StalledReport};
pub use locks::LockReport;
pub use report::{
    BadCopyReport, DataReport, DiskReport, DiskState, MemoryReport, MetadataReport, MountReport, QuotaReport,
    QuotaState, ReplicaReport, ReplicaState, Report, ScrubReport, UpState,
};
pub use sessions::SessionReport;
