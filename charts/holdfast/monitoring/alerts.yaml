# Holdfast's alerts. Prometheus can load this file as it is; the chart turns it into a PrometheusRule.
#
# The rules expect one scrape job for each installation, with a name that begins with "holdfast". Alerts about the whole
# cluster drop the label `instance`, so that a new leader does not start a new alert.
groups:
  - name: holdfast
    interval: 15s
    rules:
      # Release 0.1 lacks holdfast_raft_leader, but only its leader exports the scrub's metrics.
      - record: holdfast:leader
        expr: group by (job, instance) (holdfast_raft_leader == 1 or holdfast_scrub_passes)

      - record: holdfast:disk_incomplete
        expr: 1 - min by (job, device) (holdfast_disk_state{state="ok"})

      - record: holdfast:slots_incomplete
        expr: max by (job) (holdfast_data_slots_absent + holdfast_data_slots_filling and on (job, instance) holdfast:leader)

      # Exactly one series for each volume, with its claim if it has one. The claim outlasts a restart of the operator.
      - record: holdfast:volume_claim
        expr: |
          topk by (job, volume) (1, group by (job, volume, claim, claim_namespace) (
            holdfast_volume_info
            or on (job, volume) last_over_time(holdfast_volume_info[15m])
            or on (job, volume) (holdfast_usage_bytes or holdfast_volume_used_bytes)
          ))

      - alert: HoldfastNoLeader
        expr: |
          group by (job) (up{job=~"holdfast.*"}) unless on (job) holdfast:leader
          or absent(up{job=~"holdfast.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The metadata service has no leader, or is not scraped.
          description: >-
            Without a leader, file operations on all volumes wait.
            Run `holdfast doctor --data DIR --check quorum`.
          runbook_url: docs/operate/runbooks.md#holdfastnoleader

      - alert: HoldfastPartitionUnavailable
        expr: min by (job, partition) (holdfast_metadata_partition_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A metadata partition has no leader.
          description: >-
            File operations on the volumes of partition {{ $labels.partition }} wait.
            Run `holdfast doctor --data DIR --check quorum`.
          runbook_url: docs/operate/runbooks.md#holdfastpartitionunavailable

      - alert: HoldfastQuorumAtRisk
        expr: min by (job, address) (holdfast_raft_replica_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A metadata replica is not responding.
          description: >-
            The replica at {{ $labels.address }} is away. All volumes stop if the majority is lost.
            Run `holdfast doctor --data DIR --check quorum`.
          runbook_url: docs/operate/runbooks.md#holdfastquorumatrisk

      - alert: HoldfastReplicaStuck
        expr: max by (job, address) (holdfast_raft_replica_stuck) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A metadata replica does not catch up.
          description: >-
            The replica at {{ $labels.address }} responds, but stays behind the leader, so it cannot stand in for another.
            Run `holdfast doctor --data DIR --check replica-lag`.
          runbook_url: docs/operate/runbooks.md#holdfastreplicastuck

      - alert: HoldfastMetadataNearFull
        expr: max by (job, address) (holdfast_raft_replica_short_of_space) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The filesystem of a metadata replica is nearly full.
          description: >-
            The replica at {{ $labels.address }} is short of space, so volumes may become read-only.
            Run `holdfast doctor --data DIR --check space`.
          runbook_url: docs/operate/runbooks.md#holdfastmetadatanearfull

      - alert: HoldfastMetadataDiskHung
        expr: max by (job, disk_node, device) (holdfast_metadata_disk_state{state="hung"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of a metadata replica hangs.
          description: >-
            The metadata disk {{ $labels.device }} on {{ or $labels.disk_node "the server" }} hangs.
            Run `holdfast doctor --data DIR --check metadata-disks`.
          runbook_url: docs/operate/runbooks.md#holdfastmetadatadiskhung

      - alert: HoldfastMetadataDiskSlow
        expr: max by (job, disk_node, device) (holdfast_metadata_disk_state{state="slow"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of a metadata replica is slow.
          description: >-
            The metadata disk {{ $labels.device }} on {{ or $labels.disk_node "the server" }} is slow.
            Run `holdfast doctor --data DIR --check metadata-disks`.
          runbook_url: docs/operate/runbooks.md#holdfastmetadatadiskslow

      - alert: HoldfastProcessDown
        expr: max by (job, instance, pod, pod_node) (up{job=~"holdfast.*"} == 0 or holdfast_ready == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A Holdfast process is down or not ready.
          description: >-
            {{ or $labels.pod $labels.instance }} cannot be scraped, or is not ready.
            Run `holdfast doctor --data DIR --check nodes,quorum,disks`.
          runbook_url: docs/operate/runbooks.md#holdfastprocessdown

      - alert: HoldfastDataUnavailable
        expr: max by (job) (holdfast_data_copies == 0 and holdfast_data_at_risk == 1 and on (job, instance) holdfast:leader)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Some data has no available copy.
          description: >-
            Reads of that data wait until a disk with a copy returns.
            Run `holdfast doctor --data DIR --check copies`.
          runbook_url: docs/operate/runbooks.md#holdfastdataunavailable

      # During a rolling upgrade of many nodes, some disk is always away. So this alert waits as long as disks keep
      # returning and none is away for 5 minutes.
      - alert: HoldfastDataAtRisk
        expr: |
          max by (job) (holdfast_data_at_risk == 1 and on (job, instance) holdfast:leader)
          unless on (job) (
            resets(holdfast:disk_incomplete[5m]) > 0 unless on (job) min_over_time(holdfast:disk_incomplete[5m]) == 1
          )
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Some data has fewer copies than it should.
          description: >-
            Copies are missing, or two are on one node. Do not stop another node.
            Run `holdfast doctor --data DIR --check copies`.
          runbook_url: docs/operate/runbooks.md#holdfastdataatrisk

      - alert: HoldfastRebuildStalled
        expr: |
          holdfast:slots_incomplete > 0
          and changes(holdfast:slots_incomplete[15m]) == 0
          unless on (job) changes(holdfast_data_fill_done_bytes[15m]) > 0
          unless on (job) resets(holdfast:disk_incomplete[15m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Missing copies are not being rebuilt.
          description: >-
            Copies are missing, and their rebuild makes no progress.
            Run `holdfast doctor --data DIR --check copies`.
          runbook_url: docs/operate/runbooks.md#holdfastrebuildstalled

      - alert: HoldfastDeviceFailed
        expr: max by (job, device, disk_node) (holdfast_disk_state{state=~"away|failed"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A disk has failed or is away.
          description: >-
            Disk {{ $labels.device }}{{ with $labels.disk_node }} on {{ . }}{{ end }} is unavailable.
            Run `holdfast doctor --data DIR --check disks`.
          runbook_url: docs/operate/runbooks.md#holdfastdevicefailed

      - alert: HoldfastDiskSlow
        expr: holdfast_slow_disks > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A data disk is slow.
          description: >-
            A disk on {{ or $labels.pod_node $labels.instance }} is busy with very few operations, and delays writes.
            Run `holdfast doctor --data DIR --check disks`.
          runbook_url: docs/operate/runbooks.md#holdfastdiskslow

      - alert: HoldfastNearFull
        expr: |
          max by (job, device, disk_node) (
            (1 - holdfast_disk_free_bytes / holdfast_disk_data_bytes)
              * on (job, instance, device) group_left (disk_node) (holdfast_disk_state{state=~"ok|filling"} == 1)
          ) > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A disk is nearly full.
          description: >-
            Disk {{ $labels.device }}{{ with $labels.disk_node }} on {{ . }}{{ end }} is {{ $value | humanizePercentage }} full.
            Run `holdfast doctor --data DIR --check space`.
          runbook_url: docs/operate/runbooks.md#holdfastnearfull

      # A job that moves only a part of the data would otherwise restart the hour.
      - alert: HoldfastDataMisplaced
        expr: max by (job) (max_over_time(holdfast_data_misplaced_volumes[10m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Some data is on the wrong node or device class.
          description: >-
            Volumes whose data cannot move to where their options want it: {{ $value }}. They may be slower.
            Run `holdfast doctor --data DIR --check placement`.
          runbook_url: docs/operate/runbooks.md#holdfastdatamisplaced

      - alert: HoldfastZoneDown
        expr: min by (job, stretch_zone, role) (holdfast_stretch_zone_up) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A data center or the witness is not responding.
          description: >-
            Zone {{ $labels.stretch_zone }} is down or cut off. The cluster stops if another zone fails.
            Run `holdfast doctor --data DIR --check stretch`.
          runbook_url: docs/operate/runbooks.md#holdfastzonedown

      - alert: HoldfastZoneBehind
        expr: max by (job, stretch_zone) (holdfast_stretch_zone_behind == 1 and holdfast_stretch_zone_up == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A data center lacks some data.
          description: >-
            Zone {{ $labels.stretch_zone }} has no complete copy of some data. Stop no node in the other data center.
            Run `holdfast doctor --data DIR --check stretch`.
          runbook_url: docs/operate/runbooks.md#holdfastzonebehind

      - alert: HoldfastStorageNetworkFailing
        expr: max by (job) (holdfast_storage_network_fallback) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: File data bypasses the storage network.
          description: >-
            The storage network fails for some nodes, so their file data uses the primary network.
            Run `holdfast doctor --data DIR --check storage-network`.
          runbook_url: docs/operate/runbooks.md#holdfaststoragenetworkfailing

      - alert: HoldfastDataLost
        expr: |
          max by (job) (holdfast_data_unreadable_files{fault=~"lost|missing"} > 0 or holdfast_data_damaged_snapshots > 0)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Some files or snapshots cannot be read.
          description: >-
            No available disk has some of their data. It may still return, so delete nothing yet.
            Run `holdfast doctor --data DIR --check readability`.
          runbook_url: docs/operate/runbooks.md#holdfastdatalost

      - alert: HoldfastCorruption
        expr: max by (job) (increase(holdfast_data_found_bad_copies_total[1h]) > 0 or holdfast_scrub_bad > 0)
        labels: {severity: warning}
        annotations:
          summary: Corrupt copies were found.
          description: >-
            A read or the scrub found copies with wrong checksums. A disk may be failing.
            Run `holdfast doctor --data DIR --check corruption`.
          runbook_url: docs/operate/runbooks.md#holdfastcorruption

      - alert: HoldfastScrubOverdue
        expr: |
          max by (job) (time() - holdfast_scrub_last_pass_timestamp_seconds > 2 * holdfast_scrub_period_seconds + 86400)
          or max by (job) (holdfast_scrub_paused == 1 unless holdfast_scrub_last_pass_timestamp_seconds)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The scrub is overdue.
          description: >-
            No pass has ended for two periods and a day, or the first pass is paused.
            Run `holdfast doctor --data DIR --check scrub`.
          runbook_url: docs/operate/runbooks.md#holdfastscruboverdue

      - alert: HoldfastMountStalled
        expr: |
          (holdfast_client_oldest_request_seconds >= 30)
            * on (job, volume) group_left (claim, claim_namespace) holdfast:volume_claim
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A file operation is hanging.
          description: >-
            {{ if $labels.claim }}Claim {{ $labels.claim_namespace }}/{{ $labels.claim }}{{ else }}Volume {{ $labels.volume }}{{ end }}
            has a request on {{ or $labels.pod_node $labels.instance }}
            that has waited for {{ $value | humanizeDuration }}.
            Run `holdfast doctor --data DIR --check mounts`.
          runbook_url: docs/operate/runbooks.md#holdfastmountstalled

      - alert: HoldfastMountLost
        expr: |
          (holdfast_client_session_lost == 1 or increase(holdfast_client_lost_files_total[15m]) > 0)
            * on (job, volume) group_left (claim, claim_namespace) holdfast:volume_claim
        labels: {severity: critical}
        annotations:
          summary: A mount has lost its session or unsynced writes.
          description: >-
            {{ if $labels.claim }}Claim {{ $labels.claim_namespace }}/{{ $labels.claim }}{{ else }}Volume {{ $labels.volume }}{{ end }}
            returns errors on {{ or $labels.pod_node $labels.instance }}.
            Run `holdfast doctor --data DIR --check mounts`.
          runbook_url: docs/operate/runbooks.md#holdfastmountlost

      - alert: HoldfastNodeFenced
        expr: sum by (job) (increase(holdfast_sessions_fenced_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A node was fenced.
          description: >-
            The session of a silent or evicted node was ended. Its unsynced writes are lost.
            Run `holdfast doctor --data DIR --check mounts`.
          runbook_url: docs/operate/runbooks.md#holdfastnodefenced

      - alert: HoldfastClaimNearFull
        expr: |
          max by (job, volume) (
            (
              holdfast_usage_bytes / holdfast_usage_limit_bytes >= 0.9
              or holdfast_usage_inodes / holdfast_usage_inodes_limit >= 0.9
            ) unless on (job, volume) holdfast_volume_block
          )
            * on (job, volume) group_left (claim, claim_namespace) holdfast:volume_claim
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A claim is nearly full.
          description: >-
            {{ if $labels.claim }}Claim {{ $labels.claim_namespace }}/{{ $labels.claim }}{{ else }}Volume {{ $labels.volume }}{{ end }}
            uses {{ $value | humanizePercentage }} of its bytes or inodes.
            Run `holdfast doctor --data DIR --check full-claims`.
          runbook_url: docs/operate/runbooks.md#holdfastclaimnearfull

      - alert: HoldfastReadCacheFailed
        expr: max by (job, instance, pod, pod_node) (holdfast_read_cache_state{state=~"hung|failed"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of a read cache fails or hangs.
          description: >-
            Reads on {{ or $labels.pod_node $labels.instance }} bypass the cache, and may be slow.
            Run `holdfast doctor --data DIR --check read-cache`.
          runbook_url: docs/operate/runbooks.md#holdfastreadcachefailed

      - alert: HoldfastCertificateExpiring
        expr: holdfast_certificate_warning == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires soon.
          description: >-
            The certificate of {{ or $labels.pod $labels.instance }} or its CA expires soon, is invalid or cannot be renewed.
            Run `holdfast doctor --data DIR --check certificates`.
          runbook_url: docs/operate/runbooks.md#holdfastcertificateexpiring

      - alert: HoldfastBackupOld
        expr: |
          max by (job) (holdfast_metadata_backup_interval_seconds)
          unless on (job) holdfast_metadata_backup_age_seconds <= 2 * holdfast_metadata_backup_interval_seconds
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Scheduled metadata backups are missing.
          description: >-
            No replica has a backup from the last two intervals.
            Run `holdfast doctor --data DIR --check backup`.
          runbook_url: docs/operate/runbooks.md#holdfastbackupold

      - alert: HoldfastSnapshotsFailing
        expr: max by (job) (holdfast_snapshot_schedules_failing) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Scheduled snapshots are failing.
          description: >-
            Volumes whose last scheduled snapshot failed: {{ $value }}.
            Run `holdfast doctor --data DIR --check backup`.
          runbook_url: docs/operate/runbooks.md#holdfastsnapshotsfailing

      - alert: HoldfastBucketBehind
        expr: max by (job) (holdfast_bucket_current) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The recovery point in the bucket is too old or incomplete.
          description: >-
            A rebuild from the bucket would lose more than the objective allows.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketbehind

      - alert: HoldfastBucketFailing
        expr: sum by (job) (increase(holdfast_bucket_failures_total[15m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Requests to the bucket keep failing.
          description: >-
            Uploads, recovery points, verifications or garbage collections fail repeatedly.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketfailing

      - alert: HoldfastBucketDamaged
        expr: max by (job) (holdfast_bucket_damaged_blobs) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Objects in the bucket are missing or damaged.
          description: >-
            Missing or damaged blobs: {{ $value }}. Data that exists only in them cannot be read.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketdamaged

      - alert: HoldfastBucketRuleHarmful
        expr: max by (job) (holdfast_bucket_harmful_rules) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A lifecycle rule deletes or archives objects in the bucket.
          description: >-
            Data that exists only in the bucket will be lost when the rule acts.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketruleharmful

      - alert: HoldfastBucketLosesObjects
        expr: sum by (job) (increase(holdfast_bucket_lost_objects_total[1h])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Something deletes or damages objects in the bucket.
          description: >-
            The leader has found objects missing or damaged in the last hour. It replaces what it can.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketlosesobjects

      - alert: HoldfastBucketDeniesDeletions
        expr: max by (job) (holdfast_bucket_undeletable_objects) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Garbage cannot be deleted from the bucket.
          description: >-
            Unused objects whose deletion the store denies: {{ $value }}.
            Run `holdfast doctor --data DIR --check bucket`.
          runbook_url: docs/operate/runbooks.md#holdfastbucketdeniesdeletions

      - alert: HoldfastGatewayUnavailable
        expr: |
          max by (job, gateway) (holdfast_operator_gateway_ready) == 0
          or min by (job, volume) (holdfast_gateway_volume_available) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A gateway does not serve all its exports.
          description: >-
            {{ with $labels.gateway }}Gateway {{ . }} is not ready.
            Run `holdfast doctor --data DIR --check gateways`.
            {{- else }}A gateway cannot open {{ $labels.volume }}. The gateway's log says why.{{ end }}
          runbook_url: docs/operate/runbooks.md#holdfastgatewayunavailable

      - alert: HoldfastMetadataUntrusted
        expr: max by (job) (holdfast_operator_untrusted_replicas) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Metadata replicas are still on untrusted nodes.
          description: >-
            Root on those nodes controls all volumes.
            Run `holdfast doctor --data DIR --check cluster`.
          runbook_url: docs/operate/runbooks.md#holdfastmetadatauntrusted

      - alert: HoldfastKmsFailing
        expr: min by (job) (holdfast_operator_kms_ready) == 0 or max by (job) (holdfast_operator_kms_stuck_volumes) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The operator cannot use the KMS for all volumes.
          description: >-
            New mounts of encrypted volumes may wait, or a key cannot be moved or rotated.
            Run `holdfast doctor --data DIR --check keys`.
          runbook_url: docs/operate/runbooks.md#holdfastkmsfailing

      - alert: HoldfastSiteNotReady
        expr: max by (job, site) (holdfast_operator_site_ready) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Site is not ready.
          description: >-
            Nothing is replicated to or from Site {{ $labels.site }}.
            Run `holdfast doctor --data DIR --check replication`.
          runbook_url: docs/operate/runbooks.md#holdfastsitenotready

      - alert: HoldfastReplicationNotReady
        expr: max by (job, replication) (holdfast_operator_replication_ready) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A Replication is not ready.
          description: >-
            The claims of Replication {{ $labels.replication }} may have no current copy at the other site.
            Run `holdfast doctor --data DIR --check replication`.
          runbook_url: docs/operate/runbooks.md#holdfastreplicationnotready

      - alert: HoldfastRecoveryPointMissed
        expr: max by (job, replication, site) (holdfast_replication_rpo_met) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replication misses its recovery point objective.
          description: >-
            A failover of {{ $labels.replication }} would lose more than its objective allows.
            Run `holdfast doctor --data DIR --check replication`.
          runbook_url: docs/operate/runbooks.md#holdfastrecoverypointmissed

      - alert: HoldfastReplicationConflict
        expr: max by (job, replication, site) (holdfast_replication_conflicts) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Both sites have changed the same files.
          description: >-
            Unresolved conflicts in {{ $labels.replication }}: {{ $value }}. The losing versions are kept.
            Run `holdfast doctor --data DIR --check replication`.
          runbook_url: docs/operate/runbooks.md#holdfastreplicationconflict

      - alert: HoldfastSplitBrain
        expr: max by (job, replication, site) (holdfast_replication_split_brain) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Two sites have diverged.
          description: >-
            {{ $labels.replication }} transfers nothing, and applications may be writing at both sites.
            Run `holdfast doctor --data DIR --check replication`.
          runbook_url: docs/operate/runbooks.md#holdfastsplitbrain

      - alert: HoldfastVolumeBackupOverdue
        expr: max by (job, plan, target) (holdfast_volume_backup_overdue) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A plan has no recent volume backup.
          description: >-
            Plan {{ $labels.plan }} has no complete backup from its last two intervals.
            Run `holdfast doctor --data DIR --check volume-backups`.
          runbook_url: docs/operate/runbooks.md#holdfastvolumebackupoverdue

      - alert: HoldfastVolumeBackupAtRisk
        expr: |
          max by (job, plan, target) (holdfast_volume_backup_at_risk) == 1
          or max by (job, target) (holdfast_volume_backup_target_at_risk) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Volume backups are damaged or threatened, or their locks are lapsing.
          description: >-
            {{ with $labels.plan }}The newest backup of plan {{ . }}{{ else }}Backups in target {{ $labels.target }}{{ end }}
            may not be restorable in full.
            Run `holdfast doctor --data DIR --check volume-backups`.
          runbook_url: docs/operate/runbooks.md#holdfastvolumebackupatrisk

      - alert: HoldfastBackupTargetFailing
        expr: max by (job, target) (holdfast_volume_backup_target_up) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A backup target fails its test or its maintenance.
          description: >-
            The backups in target {{ $labels.target }} may be neither verified nor kept locked.
            Run `holdfast doctor --data DIR --check volume-backups`.
          runbook_url: docs/operate/runbooks.md#holdfastbackuptargetfailing

      - alert: HoldfastBackupPlanNotReady
        expr: max by (job, plan) (holdfast_operator_plan_ready) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A BackupPlan is not ready.
          description: >-
            The claims of BackupPlan {{ $labels.plan }} are not being backed up.
            Run `holdfast doctor --data DIR --check volume-backups`.
          runbook_url: docs/operate/runbooks.md#holdfastbackupplannotready
