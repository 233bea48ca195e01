//! Stage `aging`: a year of use in minutes. A day is over when a tenth of the data has been overwritten.
//!
//! | module | has |
//! |---|---|
//! | `workload` | the applications, and a model of each byte that they have written |
//! | `world` | the cluster, and the volumes with their snapshots |
//! | `backups` | volume backups of one of them |
//! | `year` | all workloads with snapshots, clones, backups and drains: everything must level off, also on six metadata servers |
//! | `crowded` | a database without rest on disks that are mostly full |
//! | `remedies` | each way out of full disks |
//! | `replicated` | databases that are replicated to another site |
//! | `upgrade` | volumes that the last release has aged |

mod backups;
pub mod crowded;
pub mod remedies;
pub mod replicated;
pub mod upgrade;
mod workload;
mod world;
pub mod year;

const STAGE: &str = "aging";

const MIB: u64 = 1 << 20;
