//! What the system tests share.
//!
//! | module | has |
//! |---|---|
//! | `launch` | starts the processes of all harnesses: the binary, its tuning, clock and cores, certificates, output, readiness |
//! | `net` | network namespaces and their switch; links that can be cut, delayed and limited |
//! | `disk` | a simulated disk that can be slow, hang or lose its power |
//! | `http` | requests to admin sockets, metrics and the console |
//! | `served` | a running `holdfast up` |
//! | `cluster` | several nodes on this machine, with fault injection: kill, freeze, partition, power cut |
//! | `machines`, `installation` | simulated machines with the paths and addresses of real ones; Holdfast installed on them |
//! | `sites` | two clusters, and a link between them that can be cut, limited and delayed |
//! | `loopback`, `gateway` | a small cluster on the loopback interface; shared mounts of it and gateways to it |
//! | `guest` | another Linux kernel in QEMU, with its NFS and SMB clients; a guest that migrates |
//! | `csi` | a CSI driver without Kubernetes, and calls to it |
//! | `files` | files whose content can be verified, and their readers and writers |
//! | `ledger` | a writer that counts its synced files |
//! | `loop_device` | a loop device with direct I/O |
//! | `cache_disk` | a filesystem for a cache, on a loop device |
//! | `memory_group` | a cgroup with a memory limit |
//! | `probe` | a child process that keeps files open and mapped, and makes system calls on request |
//! | `prometheus` | a real Prometheus server, and its linter |
//! | `doctor` | an administrator's shell that runs `holdfast doctor` and its suggestions |
//! | `s3` | an S3 endpoint with counters and fault injection |
//! | `page` | the commands in a page of the manual |
//! | `child` | a child process that ends with its owner |
//! | `scratch` | directories for the files of tests |
//! | `wait`, `watchdog` | conditions with a deadline; the deadline of a whole suite |

pub mod cache_disk;
pub mod child;
pub mod cluster;
pub mod csi;
pub mod disk;
pub mod doctor;
pub mod files;
pub mod gateway;
pub mod guest;
pub mod http;
pub mod installation;
pub mod launch;
pub mod ledger;
pub mod loop_device;
pub mod loopback;
pub mod machines;
pub mod memory_group;
pub mod net;
pub mod page;
pub mod probe;
pub mod prometheus;
pub mod s3;
pub mod scratch;
pub mod served;
pub mod sites;
pub mod wait;
pub mod watchdog;
