//! The warning that a default disk file is nearly full, although its filesystem has room.

use crate::problem::{Code, Problem};
use crate::text::listed;

/// The field of [`Code::DiskFileSmall`] with the size in GiB that the filesystem has room for.
const SIZE: &str = "size_gib";

/// The chart value that sets the size of the disk files.
pub const CHART_VALUE: &str = "cluster.storage.directory.size";

/// The warning about `file`, which can be enlarged to `gib` GiB.
pub fn problem(file: &str, gib: u64) -> Problem {
    let message = format!(
        "{file} is nearly full, but its filesystem has room; enlarge it with --capacity {gib}GiB, or on Kubernetes with \
         the chart value {CHART_VALUE}={gib}Gi"
    );
    Problem::new(Code::DiskFileSmall, message).with(SIZE, gib)
}

/// The size in GiB that such a warning suggests; `None` for any other problem.
pub fn suggested_gib(problem: &Problem) -> Option<u64> {
    problem.field(SIZE).filter(|_| problem.code == Code::DiskFileSmall)?.parse().ok()
}

/// The nodes that have the warning, as a list in words, and a size in GiB that fits on all of them. `problems` has the problems
/// of all nodes, each with the name of its node.
pub fn of_nodes<'a>(problems: impl Iterator<Item = (&'a str, &'a Problem)>) -> Option<(String, u64)> {
    let (nodes, sizes): (Vec<&str>, Vec<u64>) =
        problems.filter_map(|(node, problem)| Some((node, suggested_gib(problem)?))).unzip();
    Some((listed(nodes), sizes.into_iter().min()?))
}
