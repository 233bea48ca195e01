//! What every Holdfast server needs: the metadata server, the node agent, and the engine that serves mounts. The data
//! directory, the runtimes and the client of the admin socket come from the crate `local-server`.
//!
//! | module | has |
//! |---|---|
//! | `startup`, `signals`, `stdout` | startup steps, SIGINT and SIGTERM, the `ready:` line |
//! | `sizing` | the number of threads and the memory budget |
//! | `starting` | the status of a process that is not serving yet |
//! | `filesystems` | directories that are in memory, and disk files that cannot grow |
//! | `private` | keeps other users out of data directories and disk files |
//! | `member`, `registration` | cluster membership: the certificate, the metadata connection, the node's incarnation |
//! | `local_access` | how a gateway reaches a standalone `holdfast up` |
//! | `certificate`, `network` | the parts of the status document about the certificate and the connections |
//! | `http`, `api` | the HTTP server of the metrics port and the admin socket; the JSON API on that socket |
//! | `stats` | what a process reports about itself to the metadata leader |
//! | `activity` | the counters of the read cache, of limits and of fair queues, and their rates |
//! | `cache` | empties the cache of this process on request |
//! | `admin` | administrative requests on the server |
//! | `metrics`, `rejections` | `/metrics`, built from the status document; counters of rejected peers |
//! | `tuning` | sizes and timeouts that tests override |

// Both panic when the reader has closed the pipe: see `stdout`.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod activity;
pub mod admin;
pub mod api;
pub mod cache;
pub mod certificate;
pub mod filesystems;
#[cfg(test)]
mod fixtures;
pub mod http;
pub mod local_access;
pub mod member;
pub mod metrics;
pub mod network;
pub mod private;
pub mod registration;
pub mod rejections;
pub mod signals;
pub mod sizing;
pub mod starting;
pub mod startup;
pub mod stats;
pub mod stdout;
pub mod tuning;

pub use admin_api::{routes, stream};
pub use local_server::{admin_client, data_dir, runtime};
