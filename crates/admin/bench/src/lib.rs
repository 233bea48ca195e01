//! Benchmarks a mount against a plain directory on the same disk, and against two minimal FUSE filesystems (the floors)
//! that show the overhead of FUSE itself.
//!
//! Rounds are interleaved: every subject does the same work in each round, and the order rotates. A subject's result is the
//! median of its rounds, so noise on the machine either affects all subjects or is discarded.
//!
//! | module | has |
//! |---|---|
//! | `subject` | the filesystems under test |
//! | `row`, `rows`, `scale` | the workloads, their goals and their sizes |
//! | `floor` | the two minimal filesystems, each served by its own process |
//! | `stage`, `child` | setup and teardown of directories and child processes |
//! | `space` | space estimates and free-space checks |
//! | `run` | the rounds |
//! | `report`, `median`, `machine`, `error` | results, the machine description, errors |

mod child;
mod error;
mod floor;
mod machine;
mod median;
mod report;
mod row;
mod rows;
mod run;
mod scale;
mod space;
mod stage;
mod subject;

pub use error::BenchError;
pub use floor::{Floor, FloorError, serve};
pub use machine::Machine;
pub use median::median;
pub use report::{LeftOut, Percentile, Report, RowReport};
pub use row::{Better, Goal, Row, rows};
pub use run::{Options, Plan, ROUNDS, Step};
pub use scale::Scale;
pub use subject::Subject;
