//! What the system tests share.
//!
//! | module | has |
//! |---|---|
//! | `served` | a running `holdfast up` |
//! | `cluster` | several nodes on this machine, with fault injection: kill, freeze, partition, power cut |
//! | `machines`, `installation` | simulated machines with the paths and addresses of real ones; Holdfast installed on them |
//! | `probe` | a child process that keeps files open and mapped, and makes system calls on request |
//! | `prometheus` | a real Prometheus server, and its linter |
//! | `doctor` | an administrator's shell that runs `holdfast doctor` and its suggestions |
//! | `s3` | an S3 endpoint with fault injection |
//! | `scratch` | directories for the files of tests |
//! | `wait`, `watchdog` | conditions with a deadline; the deadline of a whole suite |

pub mod cluster;
pub mod doctor;
pub mod installation;
pub mod machines;
pub mod probe;
pub mod prometheus;
pub mod s3;
pub mod scratch;
pub mod served;
pub mod wait;
pub mod watchdog;
