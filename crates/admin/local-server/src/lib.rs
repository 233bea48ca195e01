//! What commands share with a server on their machine. Unlike `daemon`, this crate also builds for macOS.
//!
//! | module | has |
//! |---|---|
//! | `data_dir` | the layout of a data directory, and its lock |
//! | `admin_client` | the client of the admin socket |
//! | `runtime`, `sizing` | tokio runtimes; the values of `--threads` and `--memory` |

pub mod admin_client;
pub mod data_dir;
pub mod runtime;
pub mod sizing;
