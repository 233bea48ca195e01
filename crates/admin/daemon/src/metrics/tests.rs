use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::pin::Pin;
use std::sync::Arc;

use fuse::{BUCKETS, OpKind};
use status::admin::{JobState, PlacementReport};
use status::quota::{Owner, OwnerKind, OwnerReport, OwnerState, Page, QuotaRequest, UsageReport};
use status::{DiskReport, DiskState, MountReport, QuotaReport, QuotaState, Report, ScrubReport};
use uuid::Uuid;

use super::{OpStats, VolumeUsage, text, text_of_gateway};
use crate::activity::Activity;
use crate::fixtures::{blank_report, job};
use crate::http::{Requested, StatusSnapshot, StatusSource, serve_tcp};
use crate::stream::Streamed;

/// Its tables have a row for each metric: `| name | type | labels | help |`.
const PAGE: &str = include_str!("../../../../../docs/reference/metrics.md");

/// Two reads, one of which failed.
fn reads() -> OpStats {
    let mut latency = [0; BUCKETS];
    latency[1] = 2;
    OpStats { kind: OpKind::Read, succeeded: 1, failed: [(5, 1)].into(), latency, total_us: 30, bytes: 9 }
}

fn sites() -> status::replication::SitesReport {
    serde_json::from_value(serde_json::json!({
        "sites": [{
            "name": "west", "cluster": Uuid::nil(), "address": "w:1", "ca_bundle": "",
            "connected": true, "clock_skew_seconds": -2,
        }],
        "replications": [{
            "name": "shop", "site": "west", "volumes": [], "rpo_seconds": 60, "paused": false,
            "role": "primary", "epoch": 1, "state": "idle", "lag_seconds": 5, "rpo_met": true,
        }],
    }))
    .expect("a valid report")
}

fn network() -> status::network::NetworkReport {
    serde_json::from_value(serde_json::json!({
        "links": [{
            "role": "agent", "node": "b", "transport": "tcp", "reason": "lost", "tcp_bytes": 1, "rdma_bytes": 2,
        }],
        "rdma": {"sent_bytes": 2},
        "rdma_fallbacks": 1,
    }))
    .expect("a valid report")
}

fn activity() -> Activity {
    let cache = serde_json::json!({
        "dir": "/cache", "state": "hung", "size_bytes": 9, "used_bytes": 8, "entries": 1, "rejected_entries": 2, "timeouts": 3,
        "dropped_fills": 4,
    });
    let volumes = serde_json::json!([
        {
            "id": 1, "name": "default", "cache_hit_bytes": 5, "limits": {"iops": 500}, "share": {"iops": 125},
            "throttled_microseconds": {"bytes_per_second": 0, "iops": 1_500_000, "metadata_ops": 0},
        },
        {"id": 2, "queued_microseconds": 250_000},
    ]);
    Activity {
        read_cache: serde_json::from_value(cache).expect("a valid cache"),
        volumes: serde_json::from_value(volumes).expect("valid volumes"),
    }
}

/// A report with one of everything.
fn full() -> Report {
    let quota = QuotaReport {
        dir: "/a".into(),
        ino: 2,
        limit_bytes: Some(1),
        limit_inodes: Some(1),
        used_bytes: 1,
        inodes: 1,
        state: QuotaState::Set,
    };
    let usage = UsageReport { used: 2, soft_limit: Some(1), limit: Some(3), grace_ends: Some(1) };
    let mount = MountReport {
        volume: "default".into(),
        dir: "/mnt".into(),
        block: false,
        limit_bytes: 1,
        used_bytes: 1,
        inodes: 1,
        limit_inodes: 1,
        attribute_bytes: 1,
        limit_attribute_bytes: 1,
        quotas: vec![quota],
        owner_quotas: vec![OwnerReport {
            owner: Owner { kind: OwnerKind::User, id: 1000 },
            has_quota: true,
            grace_seconds: 1,
            bytes: usage,
            inodes: usage,
            state: OwnerState::Expired,
        }],
        dirty_bytes: 1,
        intents: 1,
        intent_bytes: 1,
        pending_commands: 1,
        locks: 1,
        lock_waits: 1,
        file_cache_files: 1,
        file_cache_bytes: 1,
        file_cache_opens: 1,
        memory_cache_bytes: 11,
        memory_cache_hits: 12,
        memory_cache_misses: 13,
        map_misses: 7,
        read_ahead_bytes: 9,
        read_ahead_unused_bytes: 8,
        nodes: 1,
        flush_failures: 6,
        lost: 1,
        compaction_walks: 1,
        compacted_windows: 1,
        compacted_bytes: 1,
        compaction_lost: 1,
        compaction_failed: 1,
        to_reclaim_bytes: 1,
        read_bytes: 10,
        written_bytes: 20,
        operations: 30,
        oldest_request_seconds: 40,
        session_lost: true,
        device_failed: false,
        sync_method: "request".into(),
        sync_waits: 0,
        resumes: 2,
    };
    let disk = DiskReport {
        uuid: Uuid::nil(),
        node: None,
        path: "disk".into(),
        device: None,
        class: None,
        state: DiskState::Ok,
        data_bytes: 1,
        free_bytes: 1,
        withheld_bytes: 0,
        ceded_bytes: 0,
        fragments: 1,
        checkpoints: 1,
        hung: false,
    };
    let stretch = serde_json::json!({
        "zones": [{"name": "east", "nodes_online": 2}, {"name": "west", "is_behind": true}],
        "witness": {"name": "north", "replicas_online": 1},
    });
    let placement = PlacementReport {
        stretch: serde_json::from_value(stretch).expect("a report"),
        jobs: vec![job(5, JobState::Paused)],
        draining_disks: vec![Uuid::nil()],
        survival: Some(Box::new(status::survival::Survival { zone: Some(true), ..Default::default() })),
        ..PlacementReport::default()
    };
    let scrub = Some(ScrubReport { last_pass: Some(9), ..ScrubReport::default() });
    let bucket = Some(status::bucket::BucketReport {
        location: "s3://b".into(),
        state: status::bucket::BucketState::Current,
        error: None,
        rpo_seconds: 60,
        recovery_point_age_seconds: Some(3),
        backlog_bytes: 1,
        syncing: Vec::new(),
        blobs: 1,
        blob_bytes: 1,
        damaged_blobs: 0,
        uploaded_bytes: 1,
        fetched_reads: 1,
        cached_reads: 1,
        verified_age_seconds: Some(1),
        ..Default::default()
    });
    let replica = status::ReplicaReport {
        id: "7".into(),
        address: "b:1".into(),
        node: None,
        state: status::ReplicaState::Away,
        behind: Some(12),
        lag: None,
        short_of_space: false,
        disk: None,
    };
    let partition = status::partitions::PartitionReport {
        number: 1,
        state: status::partitions::PartitionState::Unavailable,
        leader: None,
        volumes: 5,
        applied: 9,
        replicas: Vec::new(),
        set: 0,
        target: None,
        voters: Vec::new(),
        problem: None,
        read_only: None,
    };
    let partitions = Some(status::partitions::PartitionsReport {
        count: 2,
        wanted: 2,
        partitions: vec![partition],
        servers: serde_json::from_str(r#"{"sets": [{"servers": [{"address": "a:7"}]}]}"#).expect("servers"),
    });
    Report {
        metadata: blank_report().metadata.map(|rest| status::MetadataReport {
            replicas: vec![replica],
            node_access: Some(Box::default()),
            disk: serde_json::from_str(r#"{"state": "slow", "latency_microseconds": 50000}"#)
                .expect("a disk"),
            partitions,
            counters: serde_json::from_str(
                r#"[{"stored_rows": 2}, {"partition": 1, "applied_commands": 3, "command_bytes": 4, "stored_rows": 5}]"#,
            )
            .expect("counters"),
            loads: vec![status::partitions::LeaderLoad::default()],
            ..rest
        }),
        bucket,
        replication: Some(sites()),
        volume_backups: Some(volume_backups()),
        network: Some(network()),
        mounts: vec![mount],
        read_cache: activity().read_cache,
        volumes: activity().volumes,
        disks: vec![disk],
        placement: Some(placement),
        data: status::DataReport {
            readability: Some(status::damage::Readability { checked_at: Some(9), ..Default::default() }),
            ..Default::default()
        },
        scrub,
        ..blank_report()
    }
}

fn volume_backups() -> status::volume_backup::VolumeBackupsReport {
    let plan = serde_json::json!({
        "name": "db", "target": "vault", "state": "idle", "overdue": true, "last_complete": {"taken": 9},
    });
    let target =
        serde_json::json!({"name": "vault", "state": "ready", "damaged_backups": 0, "stored_bytes": 9});
    serde_json::from_value(serde_json::json!({"plans": [plan], "targets": [target]})).expect("a report")
}

/// The row that the page has for a family, whose samples are among `lines`.
fn row(family: &str, kind: &str, lines: &[&str]) -> String {
    let name = if kind == "counter" { format!("{family}_total") } else { family.to_owned() };
    let sample = if kind == "histogram" { format!("{family}_count") } else { name.clone() };
    let found = lines.iter().find_map(|line| line.strip_prefix(&sample)?.strip_prefix(['{', ' ']));
    let found = found.unwrap_or_else(|| panic!("a full report has no sample of {family}"));
    let labels = found.split_once('}').map_or("", |(labels, _)| labels);
    let labels: Vec<&str> = labels.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect();
    let help =
        lines.iter().find_map(|line| line.strip_prefix("# HELP ")?.strip_prefix(family)?.strip_prefix(' '));
    let help = help.unwrap_or_default().trim_end_matches('.');
    format!("| `{name}` | {kind} | {} | {help} |", labels.join(", "))
}

#[test]
fn the_page_about_metrics_has_what_a_scrape_has() {
    let text = text(&full(), vec![("default".into(), vec![reads()])], &[VolumeUsage::example()]);
    let lines: Vec<&str> = text.lines().collect();
    let families = lines.iter().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    let scraped: BTreeSet<String> = families.map(|(family, kind)| row(family, kind, &lines)).collect();
    let rows = PAGE
        .lines()
        .take_while(|line| *line != "## Operator")
        .filter(|line| line.starts_with("| `holdfast_"));
    let told: BTreeSet<String> = rows.map(str::to_owned).collect();
    let missing: Vec<_> = scraped.difference(&told).collect();
    let outdated: Vec<_> = told.difference(&scraped).collect();
    assert!(
        missing.is_empty() && outdated.is_empty(),
        "docs/reference/metrics.md lacks {missing:#?}, and has {outdated:#?}"
    );
}

#[test]
fn a_quota_is_labeled_with_its_inode_number_and_not_its_path() {
    let mut report = full();
    report.mounts[0].quotas[0].dir = "/private/merger-plan".into();
    let text = text(&report, Vec::new(), &[]);
    assert!(text.contains("holdfast_quota_used_bytes{dir=\"2\",") && !text.contains("merger-plan"), "{text}");
}

/// A process whose status is [`full`].
struct Full;

impl StatusSource for Full {
    fn gather(&self) -> Pin<Box<dyn Future<Output = Option<StatusSnapshot>> + Send + '_>> {
        Box::pin(std::future::ready(Some(StatusSnapshot { report: full(), operations: Vec::new() })))
    }

    fn handle_quota(
        &self,
        _: QuotaRequest,
    ) -> Pin<Box<dyn Future<Output = Option<anyhow::Result<Page>>> + Send + '_>> {
        unreachable!()
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        unreachable!()
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        unreachable!()
    }
}

#[tokio::test]
async fn the_open_port_names_no_user() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let server = tokio::spawn(serve_tcp(listener, Arc::new(Full)));
    let scrape = move || {
        let (mut stream, mut text) = (std::net::TcpStream::connect(address)?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")?;
        stream.read_to_string(&mut text).map(|_| text)
    };
    let public = tokio::task::spawn_blocking(scrape).await.expect("no panic").expect("a scrape");
    server.abort();
    assert!(public.contains("holdfast_quota_used_bytes{") && !public.contains("id=\"1000\""), "{public}");
    assert!(text(&full(), Vec::new(), &[]).contains("id=\"1000\""));
}

#[test]
fn two_mounts_of_a_volume_export_their_total_traffic_and_their_worst_state() {
    let mut report = full();
    report.mounts.push(MountReport {
        oldest_request_seconds: 1,
        session_lost: false,
        ..report.mounts[0].clone()
    });
    let text = text(&report, Vec::new(), &[]);
    for (name, value) in [
        ("volume_read_bytes_total", 20),
        ("volume_written_bytes_total", 40),
        ("client_memory_cache_bytes", 22),
        ("client_oldest_request_seconds", 40),
        ("client_session_lost", 1),
    ] {
        assert!(
            text.contains(&format!("holdfast_{name}{{volume=\"default\"}} {value}\n")),
            "{name} in\n{text}"
        );
    }
}

#[test]
fn servers_and_gateways_export_their_cache_their_limits_and_their_waits() {
    for text in [text(&full(), Vec::new(), &[]), text_of_gateway("own 1\n# EOF\n", &activity())] {
        for line in [
            r#"read_cache_state{state="hung"} 1"#,
            r#"read_cache_state{state="ready"} 0"#,
            r#"volume_cache_hit_bytes_total{volume="default",volume_id="1"} 5"#,
            r#"volume_rate_share{volume="default",volume_id="1",limit="iops"} 125"#,
            r#"volume_throttled_seconds_total{volume="default",volume_id="1",limit="iops"} 1.5"#,
            r#"volume_queued_seconds_total{volume="",volume_id="2"} 0.25"#,
        ] {
            assert!(text.contains(&format!("\nholdfast_{line}\n")), "no {line} in\n{text}");
        }
        assert!(!text.contains(r#"limit="bytes""#) && text.matches("# EOF").count() == 1, "{text}");
    }
}

#[test]
fn a_lost_data_center_and_a_failing_storage_network_are_exported() {
    let problem = status::problem::Problem::new(status::problem::Code::StorageNetwork, "it fails");
    let [healthy, failing] =
        [full(), full().with_problems([problem])].map(|report| text(&report, Vec::new(), &[]));
    assert!(healthy.contains("holdfast_storage_network_fallback{network=\"storage\"} 0\n"), "{healthy}");
    for line in [
        "holdfast_storage_network_fallback{network=\"storage\"} 1",
        "holdfast_stretch_zone_up{stretch_zone=\"east\",role=\"data\"} 1",
        "holdfast_stretch_zone_up{stretch_zone=\"west\",role=\"data\"} 0",
        "holdfast_stretch_zone_up{stretch_zone=\"north\",role=\"witness\"} 1",
        "holdfast_stretch_zone_behind{stretch_zone=\"east\",role=\"data\"} 0",
        "holdfast_stretch_zone_behind{stretch_zone=\"west\",role=\"data\"} 1",
    ] {
        assert!(failing.contains(line), "{line} in\n{failing}");
    }
}

#[test]
fn a_leader_that_lacks_only_single_copies_is_serving() {
    let node = serde_json::json!({"name": "a", "zone": "", "state": "active", "online": false, "disks": [], "has_data": true});
    let is_serving = |copies, is_cluster: bool| {
        let mut report = Report { state: status::UpState::Failed, ..full() };
        report.data.copies = copies;
        let nodes = &mut report.placement.as_mut().expect("a leader").nodes;
        nodes.extend(
            is_cluster
                .then(|| serde_json::from_value::<status::admin::NodeReport>(node.clone()).expect("a node")),
        );
        report.is_serving()
    };
    assert_eq!([is_serving(1, true), is_serving(3, true), is_serving(1, false)], [true, false, false]);
}

#[test]
fn only_the_leader_exports_the_state_of_replicas_and_disks() {
    let [leader, follower] =
        [full(), Report { placement: None, ..full() }].map(|report| text(&report, Vec::new(), &[]));
    for line in [
        "holdfast_raft_leader{partition=\"0\"} 1",
        "holdfast_raft_replica_up{address=\"b:1\",id=\"7\"} 0",
        "holdfast_raft_replica_lag_entries{address=\"b:1\",id=\"7\"} 12",
        "holdfast_metadata_partition_up{partition=\"1\"} 0",
        "state=\"ok\"} 1",
        "state=\"away\"} 0",
    ] {
        assert!(leader.contains(line) && !follower.contains(line), "{line} in\n{leader}\n{follower}");
    }
}

#[test]
fn a_follower_exports_the_counters_of_each_of_its_partitions() {
    let text = text(&Report { placement: None, ..full() }, Vec::new(), &[]);
    for line in [
        r#"applied_commands_total{partition="1"} 3"#,
        r#"command_bytes_total{partition="1"} 4"#,
        r#"stored_rows{partition="0"} 2"#,
        r#"stored_rows{partition="1"} 5"#,
    ] {
        assert!(text.contains(&format!("\nholdfast_metadata_{line}\n")), "no {line} in\n{text}");
    }
}

#[test]
fn a_scrape_has_figures_and_histograms() {
    let report = full();
    let text = text(&report, vec![("default".into(), vec![reads()]), ("other".into(), vec![reads()])], &[]);
    assert_eq!(text.matches("# TYPE holdfast_fuse_op_duration_seconds ").count(), 1, "{text}");
    for line in [
        "holdfast_raft_applied{partition=\"0\"} 7",
        "holdfast_raft_applied_entries_total{partition=\"0\"} 7",
        "holdfast_client_flush_failures{volume=\"default\"} 6",
        "holdfast_client_failed_flushes_total{volume=\"default\"} 6",
        "holdfast_client_memory_cache_bytes{volume=\"default\"} 11",
        "holdfast_client_memory_cache_hits_total{volume=\"default\"} 12",
        "holdfast_client_memory_cache_misses_total{volume=\"default\"} 13",
        "holdfast_client_map_misses_total{volume=\"default\"} 7",
        "holdfast_client_read_ahead_bytes_total{volume=\"default\"} 9",
        "holdfast_client_read_ahead_unused_bytes_total{volume=\"default\"} 8",
        "holdfast_volumes{partition=\"0\"} 3",
        "holdfast_volumes_deleted{partition=\"0\"} 2",
        "holdfast_rpc_refused_total{reason=\"no certificate\"} 4",
        "holdfast_jobs{kind=\"drain\",state=\"paused\"} 1",
        "holdfast_jobs{kind=\"drain\",state=\"running\"} 0",
        "holdfast_job_done_bytes{id=\"5\",kind=\"drain\"} 3",
        "holdfast_disk_drains{state=\"draining\"} 1",
        "holdfast_rpc_links{peer_role=\"agent\",peer=\"b\",transport=\"tcp\",reason=\"lost\"} 1",
        "holdfast_rpc_sent_bytes_total{transport=\"rdma\"} 2",
        "holdfast_rdma_fallbacks_total 1",
        "holdfast_ready 1",
        "holdfast_starts_total 3",
        "holdfast_fuse_op_errors_total{op=\"read\",volume=\"default\",result=\"EIO\"} 1",
        "holdfast_fuse_op_duration_seconds_bucket{le=\"0.00002\",op=\"read\",volume=\"default\"} 2",
        "holdfast_fuse_op_duration_seconds_bucket{le=\"+Inf\",op=\"read\",volume=\"default\"} 2",
        "holdfast_fuse_op_duration_seconds_count{op=\"read\",volume=\"default\"} 2",
        "# EOF",
    ] {
        assert!(text.contains(line), "no {line} in\n{text}");
    }
}
