//! What the system tests share.
//!
//! | module | has |
//! |---|---|
//! | `served` | a running `holdfast up` |
//! | `cluster` | several nodes on this machine, with fault injection: kill, freeze, partition, power cut |
//! | `scratch` | directories for the files of tests |
//! | `wait`, `watchdog` | conditions with a deadline; the deadline of a whole suite |

pub mod cluster;
pub mod scratch;
pub mod served;
pub mod wait;
pub mod watchdog;
