//! The system suites of each folder. They all run one binary, so the dependencies of crates cannot tell.

use tooling::suite::Suite;

use self::Reach::{Everything, Gate, Listed};
use crate::test::catalog::Entry;

/// What a change needs besides the tests of the crates that it affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Only the listed suites.
    Listed,
    /// Also the gate's system suites.
    Gate,
    /// Also the whole gate and the smoke test.
    Everything,
}

/// The start of a path, its reach, and its stages and suites. The first match counts. Other paths reach everything.
const AREAS: &[(&str, Reach, &str)] = &[
    ("operator/", Listed, "cluster interface monitoring"),
    ("csi-driver/", Listed, "cluster interface limits"),
    ("charts/", Listed, "cluster interface monitoring promtool api::one-machine"),
    ("crds/", Listed, "cluster interface"),
    ("manifests/", Listed, "cluster interface"),
    ("docs/", Listed, "manual monitoring api::one-machine volume-backups::manual export::duckdb smb"),
    ("README.md", Listed, "manual api::one-machine"),
    (".github/", Listed, ""),
    ("replicator/", Listed, "sites volume-backups placement::sites mixed released interface"),
    (
        "crates/sites/",
        Listed,
        "sites volume-backups placement::sites mixed released interface cluster::replication",
    ),
    (
        "crates/backup/",
        Listed,
        "volume-backups placement::sites block::features mixed released interface cluster::backups",
    ),
    (
        "crates/gateways/",
        Listed,
        "gateways s3 nfs smb shared::stall shared::fencing interface cluster::gateways",
    ),
    ("crates/api/k8s-api/", Listed, "cluster interface"),
    ("crates/api/", Everything, "api volumes doctor"),
    (
        "crates/admin/",
        Everything,
        "api volumes snapshots doctor console export promtool bench size::row-store cluster::migrate",
    ),
    ("crates/mount/", Gate, MOUNTS),
    ("client/", Gate, MOUNTS),
    // Crates use it through openraft, which their dependencies do not show.
    ("crates/meta/base2histogram/", Everything, ""),
    ("crates/meta/", Gate, METADATA),
    ("metadata/", Gate, METADATA),
    ("crates/data/", Gate, DATA),
    ("crates/io/", Gate, DATA),
    ("node-agent/", Gate, DATA),
    ("crates/net/", Gate, "nodes join rdma ipv6 placement::network sites::trust"),
    ("recovery/", Gate, "nodes::restore nodes::partitions bucket sites::restore join::recovery"),
    ("cli/", Everything, "volumes api doctor host join"),
    ("plugin/", Everything, "volumes api doctor"),
    ("crates/testing/tooling/", Everything, ""),
    ("crates/testing/sim/", Listed, "sim sim-bugs"),
    ("crates/testing/", Listed, ""),
    ("e2e/browser/", Listed, "console"),
    ("e2e/src/kubernetes", Listed, "cluster interface"),
    ("e2e/src/system/", Gate, ""),
];

const MOUNTS: &str = "shared strict cached fsx pjdfstest postgres block limits read-cache kernels xfstests memory intents size::background";
const METADATA: &str = "nodes shared snapshots quota join host size sizing intents sim-bugs";
const DATA: &str = "nodes placement policies bucket read-cache size space sim sim-bugs";

/// A row of [`AREAS`].
pub struct Area {
    pub reach: Reach,
    suites: &'static str,
}

impl Area {
    /// The area of a file.
    pub fn of(path: &str) -> Area {
        if is_for_contributors(path) {
            return Area { reach: Listed, suites: "" };
        }
        let row = AREAS.iter().find(|(start, ..)| path.starts_with(start));
        row.map_or(Area { reach: Everything, suites: "" }, |&(_, reach, suites)| Area { reach, suites })
    }

    /// Whether it lists this suite.
    pub fn has(&self, suite: &Suite) -> bool {
        self.suites.split_whitespace().any(|name| selects(name, suite))
    }
}

/// Whether a file is a page outside the manual, which no program contains.
pub fn is_for_contributors(path: &str) -> bool {
    let is_page = path.ends_with("/README.md") || path.ends_with(".md") && !path.contains('/');
    is_page && path != "README.md" && !path.starts_with("docs/")
}

/// Whether a file belongs to the module of system tests after which the suite or its stage is named.
pub fn defines(path: &str, suite: &Suite) -> bool {
    let module = path.strip_prefix("e2e/src/system/").and_then(|rest| rest.split(['/', '.']).next());
    module.is_some_and(|module| suite.name.split("::").any(|part| part.replace('-', "_") == module))
}

/// A finding for each name in [`AREAS`] that selects no suite.
pub fn unknown_suites(catalog: &[Entry]) -> Vec<String> {
    let names = AREAS.iter().flat_map(|(_, _, suites)| suites.split_whitespace());
    let unknown = names.filter(|name| !catalog.iter().any(|entry| selects(name, &entry.suite)));
    unknown.map(|name| format!("{} names {name}, which is no stage or suite", file!())).collect()
}

fn selects(name: &str, suite: &Suite) -> bool {
    suite.name == name || suite.stage() == name
}
