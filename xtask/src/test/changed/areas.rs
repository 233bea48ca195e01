//! The system suites of each folder. They all run one binary, so the dependencies of crates cannot tell.

use tooling::suite::{Suite, Tier};

use self::Reach::{Everything, Gate, Listed};
use crate::test::catalog::Entry;

/// What a change needs besides the tests of the crates that it affects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    /// Only the listed suites.
    Listed,
    /// Also the gate's system suites, and the later tiers as time allows.
    Gate,
    /// Also the whole gate and the smoke test, and the later tiers as time allows.
    Everything,
}

/// The start of a path, its reach, and its stages and suites. A path has the reach of its first row, and the suites of all
/// its rows. Other paths reach everything.
const AREAS: &[(&str, Reach, &str)] = &[
    ("operator/", Listed, "cluster interface monitoring"),
    ("csi-driver/", Listed, "cluster interface limits"),
    ("charts/", Listed, "cluster interface monitoring promtool api::one-machine"),
    ("crds/", Listed, "cluster interface"),
    ("manifests/", Listed, "cluster interface"),
    ("docs/", Listed, "manual monitoring api::one-machine volume-backups::manual export::duckdb smb"),
    ("docs/FORMATS/read_volume_backup.py", Listed, "volume-backups::files"),
    ("docs/install/gitops.md", Listed, "cluster::gitops"),
    ("docs/install/release.md", Listed, "cluster::release cluster::release-upgrade"),
    ("docs/operate/backup-and-restore.md", Listed, "cluster::restore cluster::lost-disk"),
    ("docs/operate/bucket-owner.md", Listed, "cluster::rebuild"),
    ("docs/operate/disaster-recovery.md", Listed, "sites::recovery"),
    ("docs/operate/disaster.md", Listed, "cluster::disaster"),
    ("docs/operate/kubectl.md", Listed, "cluster::plugin"),
    ("docs/operate/metadata-copies.md", Listed, "cluster::lost-disk"),
    ("docs/operate/namespace-limits.md", Listed, "cluster::tenants"),
    ("docs/operate/node-access.md", Listed, "cluster::access"),
    ("docs/operate/nodes-and-disks.md", Listed, "cluster::rename"),
    ("docs/operate/prometheus-operator.md", Listed, "cluster::prometheus"),
    ("docs/operate/rebuild.md", Listed, "cluster::rebuild"),
    ("docs/operate/replication-on-kubernetes.md", Listed, "cluster::replication"),
    ("docs/operate/replication.md", Listed, "sites::recovery"),
    ("docs/operate/security.md", Listed, "cluster::three-nodes"),
    ("docs/operate/trusted-nodes.md", Listed, "cluster::tenants"),
    ("docs/operate/two-data-centers.md", Listed, "cluster::stretch"),
    ("docs/operate/velero.md", Listed, "cluster::velero"),
    ("docs/operate/volume-backups.md", Listed, "cluster::backups cluster::backup-source cluster::tenants"),
    ("docs/troubleshooting.md", Listed, "cluster::recover-sets"),
    ("docs/use/block-claims.md", Listed, "cluster::block cluster::block-faults"),
    ("docs/use/cloudnative-pg.md", Listed, "cluster::cnpg"),
    ("docs/use/databases.md", Listed, "cluster::locality cluster::local-claims cluster::capacity"),
    ("docs/use/gateways-on-kubernetes.md", Listed, "cluster::gateways"),
    ("docs/use/kms.md", Listed, "cluster::kms"),
    ("docs/use/migrate.md", Listed, "cluster::migrate"),
    ("docs/use/read-cache.md", Listed, "cluster::cache"),
    ("docs/use/snapshots-on-kubernetes.md", Listed, "cluster::snapshots"),
    ("docs/use/two-way-replication.md", Listed, "sites::two-way"),
    ("README.md", Listed, "manual api::one-machine"),
    (".github/", Listed, ""),
    ("replicator/", Listed, REPLICATOR),
    ("replicator/", Listed, REPLICATION),
    ("replicator/", Listed, BACKUPS),
    ("crates/sites/", Listed, REPLICATOR),
    ("crates/sites/", Listed, REPLICATION),
    // Backups read volumes through these crates.
    ("crates/sites/", Listed, BACKUPS),
    ("crates/backup/", Listed, REPLICATOR),
    ("crates/backup/", Listed, BACKUPS),
    ("crates/gateways/", Listed, "gateways s3 nfs smb block::features interface cluster::gateways"),
    ("crates/gateways/", Listed, "shared::stall shared::stalls shared::fencing shared::outages"),
    ("crates/api/k8s-api/", Listed, "cluster interface"),
    ("crates/api/", Everything, "api volumes doctor"),
    (
        "crates/admin/",
        Everything,
        "api volumes snapshots doctor console export promtool bench size::row-store cluster::migrate",
    ),
    ("crates/admin/kms/", Everything, "cluster::kms"),
    ("crates/mount/", Gate, MOUNTS),
    ("crates/mount/loop-device/", Gate, "cluster::block cluster::block-faults"),
    ("client/", Gate, MOUNTS),
    // Crates use it through openraft, which their dependencies do not show.
    ("crates/meta/base2histogram/", Everything, ""),
    ("crates/meta/", Gate, METADATA),
    ("crates/meta/namespace/", Gate, "xfstests strict::pjdfstest sites::two-way bucket::recovery"),
    ("metadata/", Gate, METADATA),
    ("crates/data/", Gate, DATA),
    ("crates/data/placement/", Gate, "aging mixed combined"),
    ("crates/io/", Gate, DATA),
    ("crates/io/object-s3/", Gate, "volume-backups::faults volume-backups::lock"),
    ("node-agent/", Gate, DATA),
    ("crates/net/", Gate, "nodes join rdma ipv6 placement::network sites::trust"),
    ("recovery/", Gate, "nodes::restore nodes::partitions bucket sites::restore join::recovery"),
    ("cli/", Everything, "volumes api doctor host join"),
    ("cli/src/rebuild", Everything, "bucket::recovery cluster::rebuild"),
    ("plugin/", Everything, "volumes api doctor cluster::plugin"),
    ("xtask/src/release", Everything, "cluster::release cluster::release-upgrade"),
    ("xtask/src/test/arm64.rs", Everything, "arm64"),
    ("crates/testing/tooling/", Everything, ""),
    ("crates/testing/sim/", Listed, "sim sim-bugs"),
    ("crates/testing/test-support/", Listed, "rdma::rpc"),
    ("crates/testing/", Listed, ""),
    ("e2e/browser/", Listed, "console"),
    ("e2e/src/kubernetes", Listed, "cluster interface"),
    ("e2e/src/bench", Everything, "bench"),
    ("e2e/src/harness/guest", Everything, "nfs kernels rdma block::migration"),
    ("e2e/src/harness/s3", Everything, "bucket volume-backups"),
    ("e2e/src/system/", Gate, ""),
    ("e2e/src/system/monitoring", Gate, "promtool"),
    ("e2e/src/system/ways.rs", Gate, "strict cached fsx pjdfstest"),
    ("e2e/tools/", Everything, "cluster"),
];

const MOUNTS: &str = "shared strict cached syncfs fsx pjdfstest postgres block limits read-cache kernels xfstests memory intents size::background";
const METADATA: &str = "nodes shared snapshots quota join host size sizing intents sim-bugs";
const DATA: &str = "nodes placement policies bucket read-cache size space sim sim-bugs";
const REPLICATOR: &str = "placement::sites block::features mixed released interface";
const REPLICATION: &str = "sites aging::replicated combined cluster::replication";
const BACKUPS: &str = "volume-backups aging::year aging::servers aging::upgrade cluster::backups cluster::backup-source \
    cluster::disaster cluster::tenants cluster::block cluster::kms";

/// What [`AREAS`] says about a file.
pub struct Area {
    pub reach: Reach,
    suites: Vec<&'static str>,
}

impl Area {
    /// The area of a file.
    pub fn of(path: &str) -> Area {
        if is_for_contributors(path) {
            return Area { reach: Listed, suites: Vec::new() };
        }
        let rows = || AREAS.iter().filter(|(start, ..)| path.starts_with(start));
        Area {
            reach: rows().next().map_or(Everything, |&(_, reach, _)| reach),
            suites: rows().flat_map(|&(_, _, suites)| suites.split_whitespace()).collect(),
        }
    }

    /// Whether it lists this suite.
    pub fn has(&self, suite: &Suite) -> bool {
        self.suites.iter().any(|name| selects(name, suite))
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

/// A finding for each name in [`AREAS`] that selects no suite, and for each suite of the full tier that no name selects.
pub fn check_areas(catalog: &[Entry]) -> Vec<String> {
    let names = || AREAS.iter().flat_map(|&(_, _, suites)| suites.split_whitespace());
    let mut findings = Vec::new();
    for name in names().filter(|name| !catalog.iter().any(|entry| selects(name, &entry.suite))) {
        findings.push(format!("{} names {name}, which is no stage or suite", file!()));
    }
    for Entry { suite, .. } in catalog {
        if suite.tier == Tier::Full && !names().any(|name| selects(name, suite)) {
            findings.push(format!("{} lacks {}; add it to the folders that it tests", file!(), suite.name));
        }
    }
    findings
}

fn selects(name: &str, suite: &Suite) -> bool {
    suite.name == name || suite.stage() == name
}
