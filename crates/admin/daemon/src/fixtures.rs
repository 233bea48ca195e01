//! Test data.

use status::admin::{JobKind, JobReport, JobState};
use status::{CertificateReport, DataReport, MetadataReport, Report, ScrubReport, UpState};
use uuid::Uuid;

/// A drain that has moved 3 of 10 bytes.
pub fn job(id: u64, state: JobState) -> JobReport {
    JobReport {
        id,
        kind: JobKind::Drain,
        target: Uuid::nil().to_string(),
        state,
        done_bytes: 3,
        total_bytes: 10,
        remaining_seconds: Some(7),
        message: None,
        history: Vec::new(),
    }
}

/// A report without mounts or disks.
pub fn blank_report() -> Report {
    let metadata = MetadataReport {
        copies: 1,
        backup_age_seconds: Some(90),
        backup_entry: Some(4),
        backup_interval_seconds: Some(3600),
        backup_failures: 0,
        backup_error: None,
        backup_protection: Some(status::backup::BackupProtection::default()),
        disk_copies: Some(status::disk_copies::DiskCopies { wanted: 2, current: 2, ..Default::default() }),
        applied: 7,
        disk: Some(status::metadata_disk::MetadataDisk {
            latency_microseconds: Some(500),
            ..Default::default()
        }),
        synced: 5,
        log_used_bytes: 4096,
        log_bytes: 8192,
        purges: 1,
        backlog_bytes: 0,
        rows_read: 0,
        counters: Vec::new(),
        loads: Vec::new(),
        replicas: Vec::new(),
        volumes: 3,
        volumes_deleted: 2,
        fenced_sessions: 1,
        node_access: None,
        snapshots: status::snapshot::SnapshotSummary { snapshots: 3, ..Default::default() },
        data_size: Some(status::volume::DataSize {
            logical_bytes: 4096,
            stored_bytes: 8192,
            parts: Default::default(),
        }),
        leases: status::LeaseReport {
            read: 5,
            write: 2,
            read_grants: 9,
            write_grants: 3,
            recalls: 4,
            waits: 4,
            wait_microseconds: 1_500,
            reads: 12,
            scope_writes: 6,
            late: 1,
            late_holders: vec![status::LateHolderReport {
                session: "data/3".into(),
                volume: "data".into(),
                node: "n2".into(),
                ino: 7,
                path: None,
                seconds: 11,
                cause: status::LateCause::Stuck,
                stalled_files: 0,
                stalled: Vec::new(),
                outcome: Some(status::LateOutcome::Fenced),
                ended_seconds_ago: Some(40),
            }],
            expired: 1,
            blocked_files: 2,
        },
        feature_level: 0,
        supported_level: 1,
        level_blockers: Vec::new(),
        rollback_seconds: None,
        partitions: None,
    };
    Report {
        version: "1".into(),
        pid: 1,
        held: true,
        uptime_seconds: 1,
        state: UpState::Ready,
        why: None,
        problems: Vec::new(),
        cluster: Uuid::nil(),
        starts: 3,
        mounts: Vec::new(),
        read_cache: None,
        volumes: Vec::new(),
        data: DataReport::default(),
        disks: Vec::new(),
        scrub: Some(ScrubReport::default()),
        placement: None,
        bucket: None,
        replication: None,
        volume_backups: None,
        metadata: Some(metadata),
        memory: None,
        sizing: Some(status::sizing::SizingReport::default()),
        certificate: Some(CertificateReport {
            signed_by: None,
            trusted: Vec::new(),
            expires: 8,
            ca_expires: Some(9),
            ..CertificateReport::default()
        }),
        network: None,
        refused: [("no certificate".to_string(), 4)].into(),
    }
}
