//! The table of system test suites, and the command that runs one of them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use tooling::suite::Tier::{Full, Gate, Long, Smoke};
use tooling::suite::{Suite, Tier};
use tooling::tree;

use crate::harness::scratch;
use crate::harness::watchdog::Watchdog;
use crate::kubernetes::stage as kubernetes;
use crate::system::{
    self, Run, Tally, block, crash, fsx, nodes, pjdfstest, postgres, real_work, shared, takeover,
    volume_backups, ways,
};

/// A suite of the gate that takes longer than this hangs.
const SUITE_MAX: Duration = Duration::from_secs(10 * 60);

/// The same for the full tier, where a suite may fill a shard of 15 minutes. With `--long` there is no limit.
const FULL_SUITE_MAX: Duration = Duration::from_secs(20 * 60);

/// The same for suites that may have to build Kubernetes first, that run other suites in an emulated guest, or that run xfstests.
const SLOW_SUITE_MAX: Duration = Duration::from_secs(40 * 60);

/// Runs a suite. An error ends the suite and counts as one more failure.
type Body = fn(&Run, &mut Tally) -> anyhow::Result<()>;

/// All suites. Two run at a time in this order, so the slow ones come first.
fn suites() -> Vec<(Suite, Body)> {
    let suite = |name: &str, tier: Tier, body: Body| (Suite::new(name, tier), body);
    let exclusive =
        |name: &str, tier: Tier, body: Body| (Suite { exclusive: true, ..Suite::new(name, tier) }, body);
    let measuring = |name: &str, body: Body| {
        (Suite { exclusive: true, needs_release: true, ..Suite::new(name, Full) }, body)
    };
    let with_versitygw = |(suite, body): (Suite, Body)| (Suite { needs_versitygw: true, ..suite }, body);
    let semantics = Suite { guards: system::semantics::names().collect(), ..Suite::new("semantics", Gate) };
    let mut suites = vec![
        suite("nodes::faults", Gate, nodes::on_one_cluster),
        suite("nodes::heal", Gate, nodes::heal::run),
        suite("nodes::replicas", Gate, nodes::replicas::run),
        suite("nodes::quorum", Gate, nodes::quorum::run),
        suite("nodes::leases", Gate, nodes::leases::run),
        suite("api::one-machine", Gate, system::api::on_one_machine),
        suite("api::cluster", Full, system::api::in_cluster),
        suite("nodes::intents", Full, nodes::intents::run),
        suite("nodes::stopping", Full, nodes::stopping::run),
        suite("nodes::reads", Full, nodes::reads::run),
        suite("nodes::copies", Gate, nodes::copies::run),
        suite("nodes::growth", Full, nodes::growth::run),
        suite("nodes::upgrade", Full, nodes::upgrade::run),
        exclusive("nodes::redundancy", Full, nodes::redundancy::run),
        suite("nodes::restore", Full, nodes::restore::run),
        suite("nodes::partitions", Full, nodes::partitions::run),
        suite("nodes::remote-reads", Full, nodes::partitions::remote::run),
        suite("nodes::servers", Gate, nodes::servers::run),
        suite("nodes::servers-work", Full, nodes::servers::work::run),
        suite("nodes::servers-moves", Full, nodes::servers::moves::run),
        suite("nodes::servers-paused", Full, nodes::servers::paused::run),
        suite("nodes::revoked", Full, nodes::revoked::run),
        suite("nodes::metadata-space", Full, nodes::metadata_space::run),
        suite("nodes::hung-disks", Full, nodes::hung_disks::run),
        suite("nodes::late-disk", Gate, nodes::late_disk::run),
        measuring("nodes::scale", nodes::scale::run),
        exclusive("nodes::cycles", Full, nodes::cycles::run),
        exclusive("nodes::away", Long, nodes::away::run),
        exclusive("nodes::missed", Long, nodes::missed::run),
        suite("shared::fencing", Gate, |run, tally| shared::nodes::run(run, tally, shared::nodes::FENCING)),
        suite("shared::coherence", Gate, |run, tally| {
            shared::nodes::run(run, tally, shared::nodes::COHERENCE)
        }),
        suite("shared::four-nodes", Full, |run, tally| shared::nodes::run(run, tally, shared::nodes::FOUR)),
        suite("shared::killed", Gate, |run, tally| shared::nodes::run(run, tally, shared::nodes::KILLED)),
        suite("shared::cached", Full, |run, tally| {
            shared::nodes::run_in(run, tally, Some("cached"), shared::nodes::TIMED)
        }),
        suite("shared::races", Gate, |run, tally| {
            shared::nodes::run_in(run, tally, Some("cached"), shared::races::ALL)
        }),
        suite("shared::more-races", Full, |run, tally| {
            ["strict", "close-to-open"]
                .into_iter()
                .try_for_each(|mode| shared::nodes::run_in(run, tally, Some(mode), shared::races::ALL))
        }),
        suite("shared::refused", Full, |run, tally| shared::nodes::run(run, tally, shared::nodes::REFUSED)),
        suite("shared::moving", Full, shared::moving::run),
        suite("shared::holders", Full, shared::holders::run),
        suite("shared::stall", Gate, shared::stalls::short),
        suite("shared::stalls", Full, shared::stalls::all),
        suite("shared::outages", Full, shared::outages::run),
        suite("shared::mounts", Gate, shared::on_one_machine),
        suite("aging::year", Gate, system::aging::year::run),
        suite("aging::crowded", Gate, system::aging::crowded::run),
        suite("aging::remedies", Gate, system::aging::remedies::run),
        suite("aging::replicated", Full, system::aging::replicated::run),
        suite("aging::servers", Full, system::aging::year::on_six_servers),
        suite("aging::upgrade", Full, system::aging::upgrade::run),
        suite("size::row-store", Gate, system::size::row_store),
        suite("size::background", Gate, system::size::background::run),
        suite("size::replicas", Gate, system::size::replicas::run),
        suite("mixed::short", Gate, system::mixed::short),
        suite("mixed::whole", Full, system::mixed::whole),
        suite("mixed::servers", Full, system::mixed::on_sets),
        suite("combined", Full, system::combined::run),
        suite("crash", Gate, crash::power_suite),
        suite("kill", Gate, crash::kill_suite),
        suite("lives", Gate, system::lives::run),
        suite("syncfs", Gate, system::syncfs::run),
        suite("points", Gate, system::points::run),
        suite("flips", Gate, system::flips::run),
        suite("full", Gate, system::full::run),
        suite("replicas", Gate, system::replicas::run),
        suite("released", Gate, system::released::run),
        suite("interface", Gate, system::interface::run),
        suite("sites::failover", Gate, system::sites::run),
        suite("sites::partitioned", Full, system::sites::partitioned),
        suite("sites::recovery", Full, system::sites::recovery::run),
        suite("sites::faults", Full, system::sites::faults::of_transport),
        suite("sites::leaders", Full, system::sites::faults::of_leaders),
        suite("sites::damage", Full, system::sites::damage::run),
        suite("sites::restore", Full, system::sites::restore::run),
        suite("sites::trust", Full, system::sites::trust::run),
        suite("sites::two-way", Full, system::sites::two_way::run),
        suite("sites::programs", Full, system::sites::programs::run),
        suite("sites::upgrade", Full, system::sites::upgrade::run),
        suite("s3::protocol", Gate, system::s3::protocol),
        exclusive("s3::clients", Full, system::s3::clients),
        suite("s3::conformance", Full, system::s3::conformance),
        suite("manual", Gate, system::manual::run),
        suite("monitoring", Gate, system::monitoring::run),
        suite("promtool", Full, system::monitoring::with_promtool),
        suite("join::tokens", Gate, system::join::tokens::run),
        suite("join::limited", Gate, system::join::grants::tokens),
        suite("join::grants", Full, system::join::grants::run),
        suite("join::rotation", Full, system::join::rotation::run),
        suite("join::recovery", Full, system::join::recovery::run),
        suite("join::disasters", Full, system::join::disasters::run),
        suite("gateways::failover", Gate, system::gateways::failover::run),
        suite("gateways::partitioned", Full, system::gateways::failover::partitioned),
        suite("gateways::setups", Full, system::gateways::setups::run),
        suite("backup", Gate, system::backup::run),
        suite("backup::lost-disk", Gate, system::backup::lost_disk::run),
        suite("quota::directories", Gate, system::quota::run),
        suite("quota::owners", Gate, system::quota::owners::run),
        suite("quota::owner-faults", Full, system::quota::owners::faults::run),
        suite("volumes::one-machine", Gate, system::volumes::run),
        suite("snapshots::one-machine", Gate, system::snapshots::run),
        suite("snapshots::cluster", Gate, system::snapshots::in_cluster),
        suite("policies::one-machine", Gate, system::policies::run),
        suite("policies::cluster", Full, system::policies::in_cluster),
        suite("policies::faults", Full, system::policies::under_faults),
        suite("policies::zstd", Full, system::policies::beside_zstd),
        suite("placement::classes", Gate, system::placement::classes::run),
        suite("placement::devices", Full, system::placement::devices::run),
        suite("placement::growth", Gate, system::placement::growth::run),
        suite("placement::locality", Full, system::placement::locality::run),
        suite("placement::network", Full, system::placement::network::run),
        suite("placement::sites", Full, system::placement::sites::run),
        suite("placement::stretch", Full, system::placement::stretch::run),
        suite("placement::upgrade", Full, system::placement::upgrade::run),
        suite("block::one-machine", Gate, block::one_machine::run),
        suite("block::exclusive", Full, |run, tally| block::faults::run(run, tally, false)),
        suite("block::shared", Full, |run, tally| block::faults::run(run, tally, true)),
        suite("block::nodes", Full, |run, tally| block::nodes::run(run, tally, block::nodes::DIRECT)),
        suite("block::migration", Full, |run, tally| block::nodes::run(run, tally, block::nodes::GUEST)),
        suite("block::fragmentation", Full, block::fragmentation::run),
        suite("block::features", Full, block::features::run),
        suite("read-cache::restarts", Full, system::read_cache::epochs::restarts),
        suite("read-cache::epochs", Full, system::read_cache::epochs::shuffled),
        suite("read-cache::faults", Full, system::read_cache::faults::run),
        suite("read-cache::volumes", Full, system::read_cache::volumes::run),
        // Its callers must be able to reach their limits.
        exclusive("limits::rates", Full, system::limits::rates),
        suite("limits::waiting", Full, system::limits::waiting::run),
        suite("host::filesystems", Gate, system::host::filesystems),
        suite("host::rollback", Full, system::host::rollback),
        suite("export::sources", Gate, system::export::run),
        suite("export::duckdb", Full, system::export::queries::run),
        suite("bucket::one-machine", Gate, |run, tally| system::bucket::run(run, tally, false)),
        suite("bucket::cluster", Gate, system::bucket::in_cluster),
        with_versitygw(suite("bucket::versitygw", Full, |run, tally| system::bucket::run(run, tally, true))),
        suite("bucket::procedures", Full, system::bucket::procedures),
        suite("bucket::owner", Full, system::bucket::owner::run),
        suite("bucket::recovery", Full, system::bucket::recovery::run),
        suite("bucket::losses", Full, system::bucket::losses::run),
        suite("bucket::partitions", Full, system::bucket::partitions::run),
        suite("bucket::remote-reads", Full, system::bucket::partitions::with_remote_reads),
        suite("bucket::feeds", Full, system::bucket::partitions::on_sets),
        suite("bucket::sets", Full, system::bucket::sets::run),
        suite("bucket::sets-variants", Full, system::bucket::sets::variants),
        suite("bucket::stream", Full, system::bucket::stream::run),
        with_versitygw(suite("bucket::outage", Full, system::bucket::long_outage)),
        suite("bucket::load", Full, system::bucket::load::run),
        suite("volume-backups::cluster", Full, volume_backups::cluster::run),
        suite("volume-backups::one-machine", Gate, |run, tally| {
            volume_backups::one_machine::run(run, tally, false)
        }),
        suite("volume-backups::mount", Gate, volume_backups::mount::run),
        with_versitygw(suite("volume-backups::versitygw", Full, |run, tally| {
            volume_backups::one_machine::run(run, tally, true)
        })),
        suite("volume-backups::faults", Full, volume_backups::faults::run),
        suite("volume-backups::lock", Full, volume_backups::lock::run),
        suite("volume-backups::damage", Full, volume_backups::damage::run),
        suite("volume-backups::mishaps", Full, volume_backups::mishaps::run),
        suite("volume-backups::restore-all", Full, volume_backups::restore_all::run),
        suite("volume-backups::manual", Full, volume_backups::manual::run),
        suite("volume-backups::postgres", Full, postgres::from_backups),
        suite("snapshots::postgres", Full, postgres::from_snapshots),
        suite("volumes::commands", Full, system::volumes::commands::run),
        suite("volumes::cluster", Full, system::volumes::in_cluster),
        suite("nfs::protocol", Gate, system::nfs::protocol::run),
        suite("nfs::locks", Full, system::nfs::locks::run),
        suite("nfs::pnfs", Full, system::nfs::pnfs::run),
        suite("nfs::portmapper", Full, system::nfs::portmapper::run),
        suite("nfs::pynfs", Full, system::nfs::pynfs::run),
        suite("nfs::linux-3", Full, |run, tally| {
            system::nfs::linux::run(run, tally, &system::nfs::linux::V3)
        }),
        suite("nfs::linux-4", Full, |run, tally| {
            system::nfs::linux::run(run, tally, &system::nfs::linux::V4_1)
        }),
        suite("console::guards", Gate, system::console::guards),
        exclusive("console::browser", Full, system::console::browser),
        suite("identifiers", Gate, system::identifiers::run),
        suite("doctor::one-machine", Gate, system::doctor::run),
        suite("doctor::reports", Gate, system::doctor::reports::run),
        suite("doctor::cluster", Full, system::doctor::in_cluster),
        suite("bad-input", Gate, system::bad_input::run),
        suite("real-work", Gate, |run, tally| real_work::run(run, tally, &ways::PLAIN[0])),
        (semantics, system::semantics::run),
        suite("fsx::plain", Gate, |run, tally| fsx::run(run, tally, ways::PLAIN)),
        suite("fsx::failover", Full, |run, tally| fsx::run(run, tally, ways::FAILOVER)),
        suite("pjdfstest::plain", Gate, |run, tally| pjdfstest::run(run, tally, ways::PLAIN)),
        suite("pjdfstest::failover", Full, |run, tally| pjdfstest::run(run, tally, ways::FAILOVER)),
        // Its applications keep both cores busy.
        exclusive("takeover", Gate, takeover::suite),
        suite("smb", Full, system::smb::run),
        (Suite { exclusive: true, compiles: true, ..Suite::new("rdma::rpc", Full) }, system::rdma::unit::run),
        exclusive("rdma::cluster", Full, system::rdma::cluster::run),
        suite("kernels::running", Full, system::kernels::running::run),
        suite("kernels::linux-6-1", Full, |run, tally| {
            system::kernels::run(run, tally, &system::kernels::LINUX_6_1)
        }),
        suite("kernels::linux-5-10", Full, |run, tally| {
            system::kernels::run(run, tally, &system::kernels::LINUX_5_10)
        }),
        suite("ipv6", Full, system::ipv6::run),
        suite("postgres", Full, |run, tally| postgres::run(run, tally, &ways::PLAIN[0])),
        suite("strict::postgres", Full, |run, tally| postgres::run(run, tally, &ways::STRICT[0])),
        suite("strict::real-work", Full, |run, tally| real_work::run(run, tally, &ways::STRICT[0])),
        suite("strict::fsx", Full, |run, tally| fsx::run(run, tally, ways::STRICT)),
        suite("strict::pjdfstest", Full, |run, tally| pjdfstest::run(run, tally, ways::STRICT)),
        suite("cached::postgres", Full, |run, tally| postgres::run(run, tally, &ways::CACHED[0])),
        suite("cached::real-work", Full, |run, tally| real_work::run(run, tally, &ways::CACHED[0])),
        suite("cached::fsx", Full, |run, tally| fsx::run(run, tally, ways::CACHED)),
        suite("cached::pjdfstest", Full, |run, tally| pjdfstest::run(run, tally, ways::CACHED)),
        suite("cached::alone", Full, shared::alone),
        suite("space", Full, system::space::run),
        measuring("memory", system::memory::run),
        measuring("sizing::volumes", system::sizing::volumes::run),
        measuring("sizing::files", system::sizing::files::run),
        (
            Suite { exclusive: true, needs_release: true, ..Suite::new("size::customer", Long) },
            system::size::customer::run,
        ),
        measuring("sites::speed", system::sites::speed::run),
        measuring("volume-backups::files", volume_backups::files::run),
        measuring("volume-backups::overwrites", volume_backups::overwrites::run),
        measuring("export::large", system::export::queries::large),
        with_versitygw(measuring("s3::speed", system::s3::speed)),
        measuring("intents", system::intents::run),
        with_versitygw(measuring("bench", system::bench::run)),
        exclusive("cluster::smoke", Smoke, |_, tally| kubernetes::smoke(tally)),
        exclusive("cluster::three-nodes", Full, |_, tally| {
            kubernetes::full(
                tally,
                3,
                &["ephemeral", "by-hand", "bad-input", "rights", "deleted-node", "reinstall", "secrets"],
            )
        }),
        exclusive("cluster::one-node", Full, |_, tally| {
            kubernetes::full(tally, 1, &["claim", "churn", "arenas"])
        }),
        exclusive("cluster::platforms", Full, |_, tally| kubernetes::platforms(tally)),
        exclusive("cluster::release", Full, |_, tally| kubernetes::release(tally)),
        exclusive("cluster::release-upgrade", Full, |_, tally| kubernetes::release_upgrade(tally)),
        exclusive("cluster::snapshots", Full, |_, tally| kubernetes::full(tally, 3, &["snapshots"])),
        exclusive("cluster::plugin", Full, |_, tally| kubernetes::full(tally, 3, &["plugin"])),
        exclusive("cluster::console", Full, |_, tally| kubernetes::full(tally, 1, &["console"])),
        exclusive("cluster::policies", Full, |_, tally| kubernetes::full(tally, 3, &["policies"])),
        exclusive("cluster::cache", Full, |_, tally| kubernetes::full(tally, 1, &["cache"])),
        exclusive("cluster::kms", Full, |_, tally| kubernetes::full(tally, 1, &["kms"])),
        exclusive("cluster::migrate", Full, |_, tally| kubernetes::full(tally, 3, &["migrate"])),
        exclusive("cluster::growth", Full, |_, tally| kubernetes::growth(tally)),
        exclusive("cluster::gitops", Full, |_, tally| kubernetes::full(tally, 1, &["gitops"])),
        exclusive("cluster::locality", Full, |_, tally| kubernetes::full(tally, 3, &["preferred"])),
        exclusive("cluster::local-claims", Full, |_, tally| kubernetes::full(tally, 3, &["strict"])),
        exclusive("cluster::capacity", Full, |_, tally| kubernetes::full(tally, 4, &["capacity"])),
        exclusive("cluster::rename", Full, |_, tally| kubernetes::full(tally, 5, &["rename"])),
        exclusive("cluster::stretch", Full, |_, tally| kubernetes::full(tally, 5, &["stretch"])),
        exclusive("cluster::partitions", Full, |_, tally| kubernetes::full(tally, 3, &["partitions"])),
        exclusive("cluster::metadata-servers", Full, |_, tally| {
            kubernetes::full(tally, 3, &["metadata-servers"])
        }),
        exclusive("cluster::recover-sets", Full, |_, tally| kubernetes::full(tally, 3, &["recover-sets"])),
        exclusive("cluster::gateways", Full, |_, tally| kubernetes::full(tally, 3, &["gateways"])),
        exclusive("cluster::replication", Full, |_, tally| kubernetes::full(tally, 3, &["replication"])),
        exclusive("cluster::monitoring", Full, |_, tally| kubernetes::monitoring(tally)),
        exclusive("cluster::cnpg", Full, |_, tally| kubernetes::full(tally, 3, &["neighbor-cnpg"])),
        exclusive("cluster::velero", Full, |_, tally| kubernetes::full(tally, 3, &["neighbor-velero"])),
        exclusive("cluster::prometheus", Full, |_, tally| {
            kubernetes::full(tally, 3, &["neighbor-prometheus"])
        }),
        exclusive("cluster::rebuild", Full, |_, tally| kubernetes::full(tally, 3, &["rebuild"])),
        exclusive("cluster::backups", Full, |_, tally| kubernetes::full(tally, 1, &["backups"])),
        exclusive("cluster::backup-source", Full, |_, tally| kubernetes::full(tally, 1, &["backups-source"])),
        exclusive("cluster::access", Full, |_, tally| {
            kubernetes::full(tally, 3, &["access", "access-outage"])
        }),
        exclusive("cluster::tenants", Full, |_, tally| {
            kubernetes::full(tally, 3, &["quotas", "trusted"])?;
            kubernetes::full(tally, 1, &["backups-share"])
        }),
        exclusive("cluster::disaster", Full, |_, tally| {
            kubernetes::full(tally, 1, &["disaster-before"])?;
            kubernetes::full(tally, 1, &["disaster-after"])
        }),
        exclusive("cluster::block", Full, |_, tally| kubernetes::full(tally, 3, &["block"])),
        exclusive("cluster::block-faults", Full, |_, tally| {
            kubernetes::full(tally, 3, &["block-faults", "block-cycles"])
        }),
        exclusive("cluster::block-conformance", Full, |_, tally| {
            kubernetes::full(tally, 3, &["block-sanity", "block-external-storage"])
        }),
        exclusive("cluster::doctor", Full, |_, tally| kubernetes::full(tally, 3, &["doctor"])),
        exclusive("cluster::restore", Full, |_, tally| kubernetes::full(tally, 3, &["restore"])),
        exclusive("cluster::lost-disk", Full, |_, tally| kubernetes::full(tally, 2, &["copies"])),
        exclusive("cluster::kills", Full, |_, tally| kubernetes::full(tally, 3, &["kills", "leader"])),
        exclusive("cluster::ca-rotation", Full, |_, tally| kubernetes::full(tally, 3, &["ca-rotation"])),
        exclusive("cluster::ca-secret", Full, |_, tally| kubernetes::full(tally, 3, &["ca-secret"])),
        exclusive("cluster::outages", Full, |_, tally| kubernetes::full(tally, 3, &["outages", "machines"])),
        exclusive("cluster::failover", Full, |_, tally| kubernetes::full(tally, 3, &["failover", "drain"])),
        exclusive("cluster::teardown", Full, |_, tally| {
            kubernetes::full(tally, 3, &["host-root", "delete-in-outage"])
        }),
        exclusive("cluster::scale", Long, |_, tally| kubernetes::full(tally, 1, &["scale"])),
        exclusive("cluster::node-pool", Long, |_, tally| {
            kubernetes::full(tally, 6, &["node-pool", "node-pool-at-once"])
        }),
        exclusive("cluster::external-storage", Long, |_, tally| {
            kubernetes::full(tally, 3, &["external-storage"])
        }),
        exclusive("cluster::api-outages", Long, |_, tally| {
            kubernetes::full(tally, 3, &["api-away", "api-cut"])
        }),
    ];
    // Their calls of sync(2) reach all mounts of the machine.
    for (mode, parts) in [("exclusive", xfstests::<false>()), ("cached", xfstests::<true>())] {
        suites.extend(
            (1..).zip(parts).map(|(part, body)| exclusive(&format!("xfstests::{mode}-{part}"), Full, body)),
        );
    }
    suites
}

fn xfstests<const IS_SHARED: bool>() -> [Body; system::xfstests::PARTS] {
    [
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 0),
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 1),
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 2),
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 3),
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 4),
        |run, tally| system::xfstests::run(run, tally, IS_SHARED, 5),
    ]
}

/// Arguments of `suite`.
#[derive(clap::Args, Clone, Debug)]
pub struct Args {
    /// The suite to run.
    name: String,
    /// Run only these tests of the suite.
    tests: Vec<String>,
    /// Use the counts of the full tier.
    #[arg(long)]
    full: bool,
    /// Use the large counts.
    #[arg(long)]
    long: bool,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// Prints the suites as JSON.
pub fn list() -> anyhow::Result<()> {
    let suites: Vec<Suite> = suites().into_iter().map(|(suite, _)| suite).collect();
    println!("{}", serde_json::to_string(&suites)?);
    Ok(())
}

/// Runs one suite. A suite that fails leaves its files for diagnosis.
pub fn run(args: Args) -> anyhow::Result<()> {
    let found = suites().into_iter().find(|(suite, _)| suite.name == args.name);
    let (suite, body) = found.with_context(|| format!("there is no suite {}", args.name))?;
    let limit = match suite.stage() {
        "cluster" | "kernels" | "xfstests" => SLOW_SUITE_MAX,
        _ if args.full || suite.tier >= Full => FULL_SUITE_MAX,
        _ => SUITE_MAX,
    };
    let _watchdog = (!args.long).then(|| Watchdog::start(suite.name, limit));
    let scratch = tree::scratch()?;
    scratch::remove(&scratch)?;
    std::fs::create_dir_all(&scratch).with_context(|| format!("create {}", scratch.display()))?;

    let mut tally = Tally::selecting(args.tests);
    if let Err(error) =
        body(&Run { full: args.full || args.long, long: args.long, seed: args.seed }, &mut tally)
        && !tally.skip_if_missing(&args.name, "the suite", &error)
    {
        println!("{}: {error:#}", args.name);
        tally.fail("the suite", format!("{error:#}"));
    }
    if tally.failed() == 0 {
        if !tally.skipped.contains_key("the suite") {
            tally.fail_unknown_names();
        }
        scratch::remove(&scratch)?;
    } else {
        // Processes that are left over would disturb the suites that follow.
        scratch::stop_users(&scratch)?;
        println!("{}: files and logs are in {}", args.name, scratch.display());
    }
    if let Some(report) = &args.report {
        std::fs::write(report, serde_json::to_vec(&tally)?).context("write the report")?;
    }
    anyhow::ensure!(tally.failed() == 0, "{} tests failed", tally.failed());
    Ok(())
}
