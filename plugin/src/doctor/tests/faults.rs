//! The planted faults.

use ::doctor::kubernetes::{FailedMount, PendingClaim, PodProblem, Unready};
use serde_json::json;
use status::overview::Health;
use status::problem::{Code, MANUAL, Problem, RENEWAL};
use status::replication::{ReplicationState, SitesReport};
use status::volume_backup::{PlanState, VolumeBackupsReport};
use status::{BadCopyReport, CertificateReport, DiskState, ReplicaState, UpState};
use uuid::Uuid;

use super::{NOW, World, parsed};

/// All findings on Kubernetes with their claims, a part of the first one's command, and the fault.
type Fault = (&'static str, &'static str, fn(&mut World));

pub const ALL: &[Fault] = &[
    ("api Warning []", "holdfast doctor", |w| w.kubernetes.errors.push("cannot list nodes".into())),
    ("api Failure [], pods Failure []", "deployment/holdfast-operator --replicas=2", |w| {
        w.overview.report = None;
        stop(w, "operator");
    }),
    ("api Failure []", "--all-namespaces", |w| {
        (w.overview.report, w.kubernetes.pods, w.kubernetes.clusters) = (None, Some(vec![]), Some(vec![]))
    }),
    ("quorum Warning [db web]", "metadata --field-selector spec.nodeName=n2", |w| {
        w.metadata().replicas[2].state = ReplicaState::Away
    }),
    ("quorum Failure [db web], api Failure [], nodes Warning []", "ssh n2 systemctl restart kubelet", |w| {
        (w.overview.report, w.kubernetes.nodes[2].is_ready, w.pod("metadata-0").ready_seconds) =
            (None, false, None);
    }),
    ("quorum Warning [db web]", "metadata replicas", |w| {
        let node = |zone| json!({"name": zone, "zone": zone, "state": "active", "online": true, "disks": [], "has_data": true});
        let placement = w.report().placement.get_or_insert_default();
        placement.nodes = parsed(json!(["a", "b", "c"].map(node)));
        placement.survival =
            parsed(json!({"metadata_copies": 3, "crowded_zone": {"name": "a", "replicas": 2, "voters": 3}}));
    }),
    ("stretch Warning [db web]", "node stretch", |w| stretch(w, 0, 0)),
    ("stretch Warning [db web]", "disk rebalance", |w| stretch(w, 1, 1)),
    (
        "copies Warning [db], disks Warning [db], nodes Warning []",
        "agent --field-selector spec.nodeName=n2",
        lose_disk,
    ),
    ("copies Failure [db], disks Warning [db], nodes Warning []", "delete pod", |w| {
        lose_disk(w);
        w.report().data.groups_on_last_copy = 1;
    }),
    ("copies Failure [web], disks Warning [db web], nodes Warning []", "delete pod", |w| {
        lose_disk(w);
        (w.report().state, w.report().data.copies_now) = (UpState::Failed, 0);
        (w.overview.claims[1].health, w.overview.claims[1].lacks_copies) = (Health::Failed, true);
    }),
    ("readability Failure [db]", "holdfast fsck", |w| damage(w, "lost")),
    ("readability Failure [db]", "holdfast fsck", |w| damage(w, "missing")),
    ("readability Warning [db]", "holdfast fsck", |w| damage(w, "unavailable")),
    ("readability Warning []", "metadata backups --protected", |w| {
        w.report().data.readability = parsed(json!({"backups": [{"id": 7, "fault": "lost"}]}))
    }),
    ("readability Warning [web]", "policy get apps/web", |w| {
        w.overview.claims[1].policy = parsed(json!({
            "redundancy": "replica:3", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
            "stored": {"redundancies": ["replica:1"], "is_below_policy": true},
        }))
    }),
    ("keys Failure [web]", "policy get apps/web", |w| {
        w.kubernetes.claims_with_secret.insert("apps/web".into());
        w.overview.claims[1].policy = parsed(json!({
            "redundancy": "replica:3", "compression": "", "encryption": "none", "dedupe": false, "tier": "local",
        }))
    }),
    ("keys Warning []", "describe clusters.holdfast.io", |w| {
        w.kubernetes.clusters.iter_mut().flatten().for_each(|one| one.kms_problem = Some("sealed".into()))
    }),
    ("keys Warning [web]", "key list apps/web", |w| {
        w.overview.claims[1].policy = parsed(json!({
            "redundancy": "replica:3", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
            "key_version": 1, "options": {"kmsKey": "volumes"},
        }))
    }),
    ("node-access Warning [db]", "session list", |w| {
        let refusal =
            |volume, age| json!({"node": "n0", "volume": volume, "attempt": "open", "age_seconds": age});
        let refusals = [refusal("db", 299), refusal("web", 300)];
        w.metadata().node_access = parsed(json!({"mode": "enforce", "refused": 2, "refusals": refusals}))
    }),
    ("node-access Warning []", "component=operator", |w| {
        w.metadata().node_access = parsed(json!({"mode": "enforce", "grants_age_seconds": 120}))
    }),
    ("node-access Hint []", "nodeAccess.mode=Enforce", |w| {
        w.metadata().node_access = parsed(json!({"mode": "audit"}))
    }),
    ("keys Warning [web]", "key list apps/web", |w| {
        w.overview.claims[1].policy = parsed(json!({
            "redundancy": "replica:3", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
            "rotation_blocker": Problem::new(Code::TooManyKeys, "no room"),
        }))
    }),
    ("copies Warning []", "volume list --deleted", |w| {
        w.report().problems.push(Problem::new(Code::TrashUnavailable, "").about("old~3"))
    }),
    ("copies Warning []", "holdfast fsck", |w| {
        let data = &mut w.report().data;
        (data.at_risk, data.slots_filling, data.unfillable) = (true, 1, 1);
    }),
    ("copies Warning []", "holdfast status", |w| {
        (w.report().data.at_risk, w.report().data.slots_filling) = (true, 1)
    }),
    ("copies Warning []", "disk list", |w| {
        (w.report().data.at_risk, w.report().data.slots_stuck) = (true, 1)
    }),
    ("copies Warning [db web]", "disk rebalance", |w| {
        w.report().placement.get_or_insert_default().groups_colocated = 1
    }),
    ("disks Failure []", "disk fail 00000000-0000-0000-0000-000000000001", |w| {
        w.report().disks[1].state = DiskState::Failed
    }),
    ("disks Failure []", "ssh n1 dmesg", |w| {
        (w.report().disks[1].state, w.report().disks[1].hung) = (DiskState::Away, true)
    }),
    ("disks Warning []", "spec.nodeName=n0", |w| {
        w.report().why = Some("a disk of n0 is not taken: not blank".into())
    }),
    ("nodes Warning [db]", "client --field-selector spec.nodeName=n1", |w| {
        w.overview.nodes[..2].iter_mut().for_each(|node| node.members[0].silent = true);
    }),
    ("space Warning [db web]", "volume list", |w| w.report().disks[0].free_bytes = 19),
    ("space Warning [db web]", "disk rebalance", |w| {
        (w.report().disks[0].free_bytes, w.report().disks[1].free_bytes) = (19, 90)
    }),
    ("space Failure [db web]", "snapshot list apps/web", |w| {
        w.report().disks.iter_mut().for_each(|disk| disk.free_bytes = 4);
        w.overview.claims[1].reclaimable_bytes = 1;
    }),
    ("placement Warning [db]", "policy get apps/db", |w| {
        place(w, json!({}), json!({"wrong_class_bytes": 1}))
    }),
    ("placement Warning [db]", "policy get apps/db", |w| {
        place(w, json!({"locality": "preferred"}), json!({"remote_bytes": 1, "obstacle": "n1 is full"}))
    }),
    ("placement Warning [db]", "disk list", |w| place(w, json!({"deviceClass": "nvme"}), json!({}))),
    ("placement Failure [db]", "disk list", |w| fill_ssd(w, json!({"deviceClass": "ssd"}))),
    ("placement Warning [db]", "disk list", |w| {
        fill_ssd(w, json!({"deviceClass": "ssd", "coldDeviceClass": "hdd"}))
    }),
    ("placement Failure [db]", "disk list", |w| fill_ssd(w, json!({"locality": "strict", "node": "n0"}))),
    ("space Warning [db web]", "disk rebalance", |w| {
        fill_ssd(w, json!({"locality": "preferred", "node": "n0", "deviceClass": "any"}))
    }),
    ("replica-lag Warning [db web]", "ssh n2 iostat", |w| {
        w.metadata().replicas[2].lag = parsed(json!({"state": "stalled", "seconds": 120, "transfers": 0}))
    }),
    ("replica-lag Warning [db web], space Warning [db web]", "ssh n2 df", |w| {
        w.metadata().replicas[2].lag = parsed(json!({"state": "receiving", "seconds": 30, "transfers": 3}));
        w.metadata().replicas[2].short_of_space = true;
    }),
    ("quorum Warning [db]", "metadata servers", |w| further_server(w, json!({"up": false}))),
    ("space Warning [db]", "df -h", |w| further_server(w, json!({"up": true, "short_of_space": true}))),
    ("metadata-disks Warning [db]", "ssh n5 iostat", |w| {
        further_server(w, json!({"up": true, "disk": {"node": "n5", "state": "slow"}}))
    }),
    ("metadata-load Hint [db]", "cluster.metadata.partitions=3", |w| load(w, 2, &[(80, 0)])),
    ("metadata-load Hint [db]", "cluster.metadata.partitions=4", |w| load(w, 2, &[(90, 5), (79, 0)])),
    ("metadata-load Hint [db]", "holdfast top", |w| load(w, 1, &[(95, 0)])),
    ("metadata-load Hint [db]", "holdfast top", |w| load(w, 2, &[(95, 0), (5, 0)])),
    ("metadata-load Hint [db]", "cluster.metadata.servers=6", |w| load(w, 2, &[(50, 40), (30, 20)])),
    ("metadata-load Hint [db]", "holdfast metadata partitions", |w| load(w, 2, &[(50, 40), (5, 0)])),
    ("metadata-disks Warning [db web]", "ssh n1 iostat", |w| {
        w.metadata().replicas[1].disk = parsed(json!({"node": "n1", "state": "slow"}))
    }),
    ("metadata-disks Failure [db web]", "ssh n1 dmesg", |w| {
        w.metadata().replicas[1].disk = parsed(json!({"node": "n1", "state": "hung"}))
    }),
    ("space Warning [db web]", "ssh n1 df", |w| w.metadata().replicas[1].short_of_space = true),
    ("space Failure [db web]", "df", |w| {
        (w.report().state, w.report().why) = (UpState::ReadOnly, Some("full".into()))
    }),
    ("volume-backups Warning [db]", "describe pod", |w| backups(w).worker = None),
    ("volume-backups Warning [db]", "backup plan show db", |w| backups(w).plans[0].overdue = true),
    ("volume-backups Warning [db]", "backup plan show db", |w| {
        backups(w).plans[0].state = PlanState::Failing
    }),
    ("volume-backups Warning [db]", "backup plan resume db", |w| {
        backups(w).plans[0].state = PlanState::Paused
    }),
    ("volume-backups Warning [db]", "describe backupplans.holdfast.io db", |w| {
        backups(w).plans[0].state = PlanState::Paused;
        w.kubernetes.unready_backup_plans.push(unready("db", "ClaimNotAllowed"));
    }),
    ("volume-backups Failure [db]", "backup now db", |w| {
        backups(w).plans[0].at_risk = Some("damaged".into())
    }),
    ("volume-backups Warning []", "backup target show vault", |w| {
        backups(w).targets[0].message = Some("denied".into())
    }),
    ("volume-backups Warning []", "backup target show vault", |w| {
        backups(w).targets[0].problems.push(Problem::new(Code::VolumeBackupUnlocked, "no lock"))
    }),
    ("volume-backups Warning []", "backup verify --target vault", |w| {
        backups(w).targets[0].problems.push(Problem::new(Code::VolumeBackupAtRisk, "damaged"))
    }),
    ("volume-backups Warning [web]", "backup restores", |w| {
        backups(w).restores.push(parsed(json!({"name": "web", "state": "failed", "started": 0})))
    }),
    ("volume-backups Warning [db]", "explain backupplans", |w| {
        backups(w).plans.clear();
        w.volume().backups = Some(Default::default());
    }),
    ("replication Warning []", "site list", |w| sites(w).sites[0].link.message = Some("no answer".into())),
    ("replication Warning []", "replication status shop", |w| sites(w).replications[0].rpo_met = false),
    ("replication Warning []", "replication status shop", |w| {
        sites(w).replications[0].state = ReplicationState::Stalled
    }),
    ("replication Warning []", "replication status shop", |w| {
        sites(w).replications[0].state = ReplicationState::Degraded
    }),
    ("replication Warning []", "replication status shop", |w| {
        sites(w).replications[0].warning = Some("smaller".into())
    }),
    ("replication Failure []", "replication resync shop", |w| {
        let one = &mut sites(w).replications[0];
        (one.state, one.role) = (ReplicationState::SplitBrain, status::replication::ReplicationRole::Member);
    }),
    ("replication Warning []", "conflict list", |w| sites(w).replications[0].conflicts = 1),
    ("replication Failure []", "replication status shop", |w| {
        sites(w).replications[0].state = ReplicationState::SplitBrain
    }),
    ("replication Warning [db]", "describe replications.holdfast.io shop", |w| {
        w.kubernetes.unready_replications.push(unready("shop", "NoSite"))
    }),
    ("replication Warning [db]", "describe replications.holdfast.io shop", |w| {
        sites(w).replications[0].rpo_met = false;
        w.kubernetes.unready_replications.push(unready("shop", "ClaimNotAllowed"));
    }),
    ("replication Warning [db]", "describe sites.holdfast.io west", |w| {
        w.kubernetes.unready_sites.push(unready("west", "NoReplicator"))
    }),
    ("replication Warning []", "site list", |w| {
        sites(w).sites[0].link.message = Some("no answer".into());
        w.kubernetes.unready_sites.push(unready("west", "Unreachable"));
    }),
    ("gateways Warning [db]", "describe gateways.holdfast.io nfs", |w| {
        w.kubernetes.unready_gateways.push(unready("nfs", "NoAddress"))
    }),
    ("corruption Warning [web]", "scrub start", |w| corrupt(w, true)),
    ("corruption Warning [web]", "scrub start", |w| corrupt(w, false)),
    ("corruption Failure []", "holdfast fsck", |w| {
        (w.report().data.at_risk, w.report().data.damaged_copies) = (true, 1)
    }),
    ("corruption Warning []", "scrub start", |w| {
        (w.scrub().bad, w.volume().redundancy) = (1, "replica:1".into())
    }),
    ("mounts Failure [db]", "client --field-selector spec.nodeName=n1", |w| {
        w.mount().oldest_request_seconds = 30
    }),
    ("sync-method Hint [db]", "findmnt -t fuse.holdfast", |w| w.mount().sync_waits = 100),
    ("small-writes Hint [db]", "migrate apps/db --storage-class holdfast-shared", small_writes),
    ("lease-holders Warning [db]", "session list", |w| late_holder(w, 3, None)),
    ("lease-holders Warning [db]", "session list", |w| late_holder(w, 11, Some("fenced"))),
    ("lease-holders Failure [db]", "session list", |w| late_holder(w, 30, None)),
    ("mounts Failure [db], lease-holders Warning [db]", "--check lease-holders", |w| {
        late_holder(w, 11, None);
        w.mount().oldest_request_seconds = 30;
    }),
    ("mounts Failure [db]", "--check copies", |w| {
        (w.mount().oldest_request_seconds, w.report().data.copies_now) = (30, 0)
    }),
    ("mounts Failure [db]", "-n apps delete pod db-0", |w| w.mount().session_lost = true),
    ("mounts Warning [db]", "-n apps delete pod db-0", |w| w.mount().lost_files = 1),
    ("mounts Warning [db]", "describe pod db-7", |w| fail_mount(w, "no engine")),
    ("mounts Warning [db]", "delete pod db-7", |w| {
        fail_mount(w, "a tenant's event about a mount that works");
        w.kubernetes.failed_mounts[0].is_lost = true;
    }),
    ("mounts Failure [db]", "delete pod db-7", |w| {
        fail_mount(w, "fenced");
        (w.kubernetes.failed_mounts[0].is_lost, w.mount().session_lost) = (true, true);
    }),
    ("full-claims Warning [db]", r#"{"storage":"200Mi"}"#, |w| w.volume().used_bytes = 90 << 20),
    ("full-claims Warning [db]", "--inodes 200 --in apps/db", |w| w.volume().inodes = 100),
    ("full-claims Warning [db]", "--bytes none", |w| w.volume().limit_bytes = 1 << 20),
    ("certificates Warning [db]", "--role client --node n1", |w| {
        certificate(w).warnings.push("use `holdfast cert create`".into())
    }),
    ("certificates Failure [db]", "spec.nodeName=n1", |w| certificate(w).expires = NOW - 1),
    ("certificates Warning []", "cert status", |w| certificate(w).handshake_failures.push("expired".into())),
    ("certificates Warning [db web]", "cert rotate-ca", |w| {
        certificate(w).warnings.push("the CA certificate expires".into())
    }),
    ("backup Warning [db web]", "metadata backup", |w| w.metadata().backup_age_seconds = Some(7801)),
    ("backup Warning [db web]", "metadata backup", |w| w.metadata().backup_error = Some("no space".into())),
    ("backup Warning [db web]", "--set cluster.metadata.backup.hostPath=", |w| {
        let metadata = w.metadata();
        (metadata.copies, metadata.backup_interval_seconds, metadata.backup_age_seconds) = (1, None, None);
    }),
    ("backup Warning [db web]", "metadata backup", |w| {
        let copies = w.metadata().disk_copies.get_or_insert_default();
        (copies.wanted, copies.behind_seconds, copies.cause) = (2, Some(60), Some("no space".into()));
    }),
    ("backup Warning []", "metadata backups --protected", |w| {
        w.metadata().backup_protection.get_or_insert_default().rewrites_paused = true;
    }),
    ("backup Warning [db]", "volume set apps/db --snapshot-limit 2MiB", |w| {
        w.metadata().snapshots.failing_schedules.push("db: too large".into());
        (w.volume().snapshot_limit_bytes, w.volume().held_bytes) = (Some(1), 2);
    }),
    ("bucket Warning [web]", "describe clusters", |w| bucket(w, "behind", 0)),
    ("bucket Failure [web]", "describe clusters", |w| bucket(w, "refused", 0)),
    ("bucket Failure [web]", "holdfast fsck", |w| bucket(w, "damaged", 1)),
    ("bucket Failure [web]", "describe clusters", |w| bucket(w, "damaged", 0)),
    ("bucket Warning [web]", "describe clusters", |w| {
        bucket(w, "current", 0);
        w.report().bucket.iter_mut().for_each(|bucket| bucket.undeletable_objects = 1);
    }),
    ("scrub Warning [db web]", "scrub resume", |w| w.scrub().paused = true),
    ("scrub Warning [db web]", "scrub start", |w| w.overview.at += 1),
    ("scrub Warning [db web]", "scrub start", |w| w.scrub().skipped_disks = 1),
    ("jobs Warning [web]", "job resume 7", |w| job(w, "paused")),
    ("jobs Warning [web]", "job show 7", |w| job(w, "running")),
    ("jobs Warning []", "kubectl uncordon n0", |w| {
        let node = json!({"name": "n0", "zone": "", "state": "draining", "online": true, "disks": [], "has_data": true});
        w.report().placement.get_or_insert_default().nodes.push(parsed(node));
    }),
    ("versions Warning [db]", "get clusters", |w| w.client().version = "0.9.0".into()),
    ("versions Warning []", "get clusters", |w| w.pod("client-0").image = "old".into()),
    ("versions Warning []", "get clusters", |w| w.metadata().level_blockers.push("an older release".into())),
    // The wrong clock is the leader's.
    ("clocks Warning []", "ssh n0 timedatectl", |w| {
        w.overview.nodes[1].members[0].clock_offset_ms = Some(20_000)
    }),
    ("filesystems Warning [db web]", "ssh n1 df", |w| {
        w.client().filesystem_problems = vec![Problem::new(Code::VolatileStorage, "in memory")]
    }),
    ("disks Warning []", "ssh n1 iostat", |w| {
        w.client().filesystem_problems = vec![Problem::new(Code::DiskSlow, "slow")]
    }),
    ("filesystems Failure []", "ssh n1 df", |w| {
        w.client().filesystem_problems = vec![Problem::new(Code::DiskCannotGrow, "18% stay free")]
    }),
    ("filesystems Warning []", "--set cluster.storage.directory.size=30Gi", |w| {
        (w.report().disks[1].free_bytes, w.report().disks[0].free_bytes) = (19, 90);
        w.client().filesystem_problems = vec![status::disk_file::problem("disk-0", 30)];
    }),
    ("kernels Failure [db]", "kubectl drain n1", |w| w.client().kernel = "5.4.0-42-generic".into()),
    ("kernels Failure []", "kubectl drain n0", |w| w.kubernetes.nodes[0].kernel = "4.18.0".into()),
    ("kernels Warning [db]", "kubectl drain n2", |w| {
        w.client().kernel = "6.6".into();
        w.overview.claims[0].mounts.push(parsed(json!({"node": "n2"})));
    }),
    ("memory Warning []", "requests.memory=1024Mi,cluster.client.resources.requests.cpu=100m", |w| {
        w.pod("client-1").cpu_request = Some("100m".into());
        w.client().sizing = parsed(json!({"resident_bytes": 700 << 20}));
        w.client().mounts = parsed(json!([{"dirty_bytes": 69 << 20}]));
    }),
    ("fuse Warning [db]", "csi --field-selector spec.nodeName=n1", |w| {
        fail_mount(w, "cannot open /dev/fuse")
    }),
    ("kubelet-dir Failure []", "--set kubeletDir=/var/lib/k0s/kubelet", |w| {
        w.kubernetes.nodes[0].lacks_driver = true
    }),
    ("kubelet-dir Warning [db]", "--set kubeletDir=", |w| fail_mount(w, "pass it as --kubelet-dir")),
    ("pending-claims Warning [new]", "rollout restart", |w| {
        [60, 61].into_iter().for_each(|seconds| pend(w, seconds, None))
    }),
    ("pending-claims Warning [new]", "describe pvc new", |w| pend(w, 1, Some("too few nodes"))),
    ("pods Failure [], pending-claims Warning [new]", "holdfast-csi-controller --replicas=1", |w| {
        pend(w, 1, None);
        stop(w, "csi-controller");
    }),
    ("pods Failure [db]", "kubectl logs", |w| {
        w.pod("client-1").problem =
            Some(PodProblem { next_action: "kubectl logs".into(), ..Default::default() });
    }),
    // Codes alone must be enough. The cases above with such words stand for peers of release 0.2.
    ("disks Warning []", "spec.nodeName=n0", |w| {
        w.report().problems.push(coded(Code::DiskRefused).about("n0"))
    }),
    ("storage-network Warning []", "ssh n0 ip address", |w| {
        w.report().problems.push(coded(Code::StorageNetwork).about("n0"))
    }),
    ("certificates Warning [db]", "--role client --node n1", |w| {
        certificate(w).problems.push(coded(Code::CertificateExpiring).with(RENEWAL, MANUAL))
    }),
    ("certificates Warning [db]", "spec.nodeName=n1", |w| {
        certificate(w).problems.push(coded(Code::CertificateExpiring))
    }),
    ("certificates Warning [db web]", "cert rotate-ca", |w| {
        certificate(w).problems.push(coded(Code::CaExpiring))
    }),
    ("backup Warning [db]", "snapshot list apps/db", |w| {
        w.metadata().snapshots.problems.push(coded(Code::SnapshotScheduleFailing).about("db"))
    }),
    ("fuse Warning [db]", "spec.nodeName=n1", |w| fail_mount(w, "[holdfast:no-fuse]")),
    ("kubelet-dir Warning [db]", "--set kubeletDir=", |w| fail_mount(w, "[holdfast:kubelet-dir]")),
    ("block-devices Warning [db]", "ssh n1 modprobe loop", |w| fail_mount(w, "[holdfast:no-loop]")),
    // A block volume that is fully allocated is not full.
    ("block-devices Warning [db]", "ssh n1 lsblk", |w| {
        (w.volume().block, w.volume().used_bytes) = (true, 100 << 20);
        // The claim's pod waits on another node.
        w.overview.claims[0].mounts[0].has_pod = Some(false);
    }),
    ("mounts Failure [db]", "-n apps delete pod db-0", |w| w.mount().device_failed = true),
    ("cluster Warning []", "edit clusters", |w| {
        let cluster = &mut w.kubernetes.clusters.get_or_insert_default()[0];
        (cluster.phase, cluster.reason) = ("Degraded".into(), "TooFewNodes".into());
        (cluster.message, cluster.next_action) = ("any words".into(), Some("any words".into()));
    }),
    ("read-cache Warning [db]", "ssh n1 dmesg", |w| read_cache(w, "hung")),
    ("read-cache Warning [db]", "ssh n1 dmesg", |w| read_cache(w, "failed")),
    ("read-cache Warning [db]", "ssh n1 df", |w| {
        read_cache(w, "disk-full");
        w.client().read_cache.as_mut().expect("a cache").used_bytes = 0;
    }),
    ("cluster Warning []", "describe clusters", |w| {
        w.kubernetes.clusters.get_or_insert_default()[0].spot_problem = Some("any words".into())
    }),
    ("cluster Warning []", "describe clusters", |w| {
        w.kubernetes.clusters.get_or_insert_default()[0].zone_problem = Some("any words".into())
    }),
    ("cluster Warning []", "describe clusters", |w| {
        w.kubernetes.clusters.get_or_insert_default()[0].waiting_drain = Some("any words".into())
    }),
    ("cluster Failure [db web]", "cluster.create=true", |w| w.kubernetes.clusters = Some(Vec::new())),
    ("cluster Warning []", "describe clusters", |w| {
        let cluster = &mut w.kubernetes.clusters.get_or_insert_default()[0];
        (cluster.phase, cluster.message) = ("Degraded".into(), "invalid spec".into());
    }),
];

fn coded(code: Code) -> Problem {
    Problem::new(code, "any words")
}

fn unready(name: &str, reason: &str) -> Unready {
    let (message, claims) = ("why".into(), vec!["apps/db".into()]);
    Unready { name: name.into(), is_degraded: false, reason: reason.into(), message, claims }
}

pub fn read_cache(world: &mut World, state: &str) {
    world.client().mounts = parsed(json!([{"volume": "db"}]));
    world.client().read_cache = parsed(json!({
        "dir": "/cache", "state": state, "size_bytes": 90, "used_bytes": 9, "entries": 1, "rejected_entries": 1, "timeouts": 1,
        "dropped_fills": 1,
    }));
}

fn stop(world: &mut World, component: &str) {
    world.kubernetes.pods.get_or_insert_default().retain(|pod| pod.component != component);
}

/// Only a snapshot of `db` has the fault.
pub fn damage(world: &mut World, fault: &str) {
    let volume = json!({"volume": "db", "fault": fault, "files": 0, "snapshots": ["s"], "snapshot_count": 1});
    world.report().data.readability = parsed(json!({"volumes": [volume], "may_return": ["a disk is away"]}));
}

fn stretch(world: &mut World, witnesses_online: usize, misplaced_groups: usize) {
    let zones = ["a", "b"].map(
        |name| json!({"name": name, "nodes": 2, "nodes_online": 2, "replicas": 2, "replicas_online": 2}),
    );
    let witness = json!({"name": "c", "replicas": 1, "replicas_online": witnesses_online});
    world.report().placement.get_or_insert_default().stretch =
        parsed(json!({"zones": zones, "witness": witness, "misplaced_groups": misplaced_groups}));
}

fn lose_disk(world: &mut World) {
    (world.report().disks[2].state, world.report().data.at_risk) = (DiskState::Away, true);
    world.overview.claims[0].lacks_copies = true;
}

/// The scrub has passed since the bad copy of `db` was found.
fn corrupt(world: &mut World, repaired: bool) {
    let copy = |at, volume| BadCopyReport { at, volume, disk: Uuid::nil(), repaired };
    world.report().data.recent_bad_copies = vec![copy(0, 1), copy(NOW, 2)];
}

fn fail_mount(world: &mut World, message: &str) {
    let [namespace, pod, node, claim, message] = ["apps", "db-7", "n1", "apps/db", message].map(String::from);
    world.kubernetes.failed_mounts.push(FailedMount { namespace, pod, node, claim, message, is_lost: false });
}

fn pend(world: &mut World, seconds: u64, error: Option<&str>) {
    let claim = PendingClaim {
        namespace: "apps".into(),
        name: "new".into(),
        seconds,
        error: error.map(String::from),
    };
    world.kubernetes.pending_claims.push(claim);
}

fn late_holder(world: &mut World, seconds: u64, outcome: Option<&str>) {
    let volume = world.overview.claims[0].volume.clone();
    world.metadata().leases.late_holders.push(parsed(json!({
        "session": format!("{volume}/3"), "volume": volume, "node": "n2", "ino": 7, "seconds": seconds, "cause": "stuck",
        "outcome": outcome,
    })));
}

fn certificate(world: &mut World) -> &mut CertificateReport {
    let identity = "holdfast://c/client/n1".into();
    world.client().certificate.insert(CertificateReport {
        identity,
        expires: NOW,
        ca_expires: Some(NOW),
        ..Default::default()
    })
}

pub fn bucket(world: &mut World, state: &str, damaged: u64) {
    world.report().bucket = parsed(json!({
        "location": "s3://b/p", "state": state, "rpo_seconds": 60, "backlog_bytes": 0, "syncing": [], "blobs": 0, "blob_bytes": 0,
        "damaged_blobs": damaged, "uploaded_bytes": 0, "fetched_reads": 0, "cached_reads": 0, "failures": 0,
    }));
    for (claim, tier) in world.overview.claims.iter_mut().zip(["local", "mirror"]) {
        claim.policy = parsed(
            json!({"redundancy": "", "compression": "", "encryption": "", "dedupe": false, "tier": tier}),
        );
    }
}

fn job(world: &mut World, state: &str) {
    world.report().placement.get_or_insert_default().jobs.push(parsed(json!({
        "id": 7, "kind": "redundancy", "target": "web", "state": state, "done_bytes": 0, "total_bytes": 0, "message": "no room",
        "history": [],
    })));
}

/// Adds a healthy backup plan.
pub fn backups(world: &mut World) -> &mut VolumeBackupsReport {
    world.report().volume_backups.insert(parsed(json!({
        "worker": "n0",
        "targets": [{"name": "vault", "state": "ready", "damaged_backups": 0}],
        "plans": [{"name": "db", "target": "vault", "volumes": ["db"], "state": "idle", "overdue": false}],
    })))
}

/// Adds a healthy replication.
fn sites(world: &mut World) -> &mut SitesReport {
    world.report().replication.insert(parsed(json!({
        "sites": [{
            "name": "west", "cluster": Uuid::nil(), "address": "w:1", "ca_bundle": "",
            "connected": true, "clock_skew_seconds": -2,
        }],
        "replications": [{
            "name": "shop", "site": "west", "volumes": [], "rpo_seconds": 60, "paused": false,
            "role": "primary", "epoch": 1, "state": "idle", "lag_seconds": 5, "rpo_met": true,
        }],
    })))
}

/// Gives `apps/db` these options, and its data this location.
pub fn place(w: &mut World, options: serde_json::Value, location: serde_json::Value) {
    w.overview.claims[0].policy = parsed(json!({
        "redundancy": "replica:1", "compression": "", "encryption": "", "dedupe": false, "tier": "local",
        "options": options, "stored": {"location": location},
    }));
}

/// The disk of `n0` is the only SSD, and is full. The hard disks are nearly empty.
fn fill_ssd(w: &mut World, options: serde_json::Value) {
    for (disk, (class, free)) in w.report().disks.iter_mut().zip([("ssd", 4), ("hdd", 90), ("hdd", 90)]) {
        (disk.class, disk.free_bytes) = (Some(class.into()), free);
    }
    place(w, options, json!({}));
}

pub fn small_writes(world: &mut World) {
    world.mount().strict_writes =
        parsed(json!([{"writes": 600, "bufferable": 600, "waiting_ms": 15_000, "files": [[1, 600]]}]));
}

/// Partitions with so many volumes each, whose leaders run and wait for a core so many percent of the time.
fn load(world: &mut World, volumes: u64, percents: &[(u8, u8)]) {
    let (mut loads, mut all) = (Vec::new(), Vec::new());
    for (number, (running, waiting)) in percents.iter().enumerate() {
        loads.push(json!({"partition": number, "running_percent": running, "waiting_percent": waiting}));
        all.push(
            json!({"number": number, "state": "serving", "volumes": volumes, "applied": 0, "replicas": []}),
        );
    }
    let partitions =
        (all.len() > 1).then(|| json!({"count": all.len(), "wanted": all.len(), "partitions": all}));
    let metadata = world.metadata();
    (metadata.volumes, metadata.loads, metadata.partitions) =
        (volumes, parsed(json!(loads)), parsed(json!(partitions)));
}

/// Set 1 has this server, and the partition of `apps/db`.
fn further_server(world: &mut World, server: serde_json::Value) {
    let set = json!({"number": 1, "partitions": [1], "servers": [{"up": true}, {"up": true}, server]});
    world.metadata().partitions =
        parsed(json!({"count": 2, "wanted": 2, "partitions": [], "servers": {"sets": [set]}}));
    world.volume().partition = 1;
}
