# Tests of the alerts, for `promtool test rules`. Samples are a minute apart, and `0x4` means five zeros.
#
# In each fault, `*firing` lists all alerts that fire: none just before the alert is due, then exactly the expected ones,
# and none after the repair.
rule_files: [../../../../charts/holdfast/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy cluster without backups or a bucket
    interval: 1m
    input_series:
      - &up {series: 'up{job="holdfast", instance="m0"}', values: 1x120}
      - &leader {series: 'holdfast_raft_leader{job="holdfast", instance="m0"}', values: 1x120}
      # A client's estimate, which does not count.
      - {series: 'holdfast_data_at_risk{job="holdfast", instance="c0"}', values: 1x30}
      - {series: 'holdfast_data_copies{job="holdfast", instance="c0"}', values: 0x30}
      # One manual backup, long ago.
      - {series: 'holdfast_metadata_backup_age_seconds{job="holdfast", instance="m0"}', values: 9000000+60x30}
      - {series: 'up{job="other", instance="x"}', values: 0x30}
    promql_expr_test:
      - expr: &firing group by (alertname, claim, disk_node) (ALERTS{alertstate="firing"})
        eval_time: 30m

  - name: no replica leads
    interval: 1m
    input_series:
      - *up
      - {series: 'holdfast_raft_leader{job="holdfast", instance="m0"}', values: 1x4 0x4 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastNoLeader"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: all series are absent
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", instance="m0"}', values: 1x4 stale _x4 1}
      - {series: 'holdfast_raft_leader{job="holdfast", instance="m0"}', values: 1x4 stale _x4 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastNoLeader"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: a partition has no leader
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_metadata_partition_up{job="holdfast", instance="m0", partition="2"}', values: 1x4 0x4 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastPartitionUnavailable"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: a replica is away while the leader changes
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_raft_replica_up{job="holdfast", instance="m0", address="m2"}', values: 1x4 0x2 stale}
      - {series: 'holdfast_raft_replica_up{job="holdfast", instance="m1", address="m2"}', values: _x8 0x6 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastQuorumAtRisk"}', value: 1}]}
      - {expr: *firing, eval_time: 15m}

  - name: a replica does not catch up
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_raft_replica_stuck{job="holdfast", instance="m0", address="m2"}', values: 0x4 1x7 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastReplicaStuck"}', value: 1}]}
      - {expr: *firing, eval_time: 13m}

  - name: a replica is short of space
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_raft_replica_short_of_space{job="holdfast", instance="m0", address="m2"}', values: 0x4 1x4 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastMetadataNearFull"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: a data disk is slow
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_slow_disks{job="holdfast", instance="a0"}', values: 0x4 1x11 0x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastDiskSlow"}', value: 1}]}
      - {expr: *firing, eval_time: 17m}

  - name: the disk of a replica is slow, and then hangs
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_metadata_disk_state{job="holdfast", instance="m0", disk_node="n2", device="sda", state="slow"}', values: 0x4 1x11 0x4}
      - {series: 'holdfast_metadata_disk_state{job="holdfast", instance="m0", disk_node="n2", device="sda", state="hung"}', values: 0x16 1x2 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastMetadataDiskSlow", disk_node="n2"}', value: 1}]}
      - {expr: *firing, eval_time: 17m}
      - {expr: *firing, eval_time: 18m, exp_samples: [{labels: '{alertname="HoldfastMetadataDiskHung", disk_node="n2"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: a client is down, and then not ready
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'up{job="holdfast", instance="c0"}', values: 1x4 0x4 1x10}
      - {series: 'holdfast_ready{job="holdfast", instance="c0"}', values: 1x4 stale _x4 0x9 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastProcessDown"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: the last copy is away
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_copies{job="holdfast", instance="m0"}', values: 2x4 0x4 2}
      - {series: 'holdfast_data_at_risk{job="holdfast", instance="m0"}', values: 0x4 1x4 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDataUnavailable"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: two copies are on one node
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_at_risk{job="holdfast", instance="m0"}', values: 0x4 1x14 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastDataAtRisk"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: a disk stays incomplete while another one keeps returning
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_at_risk{job="holdfast", instance="m0"}', values: 0x4 1x19 0}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="a", disk_node="a", state="ok"}', values: 1x4 0x19 1}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="b", disk_node="b", state="ok"}', values: 0 1x2 0 1x2 0 1x2 0 1x2 0 1x2 0 1x2 0 1x2}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastDataAtRisk"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: a rebuild stops
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_slots_absent{job="holdfast", instance="m0"}', values: 0x55}
      - {series: 'holdfast_data_slots_filling{job="holdfast", instance="m0"}', values: 4x54 0}
      - {series: 'holdfast_data_fill_done_bytes{job="holdfast", instance="m0"}', values: 0+9x20 180x34}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m}
      - {expr: *firing, eval_time: 50m, exp_samples: [{labels: '{alertname="HoldfastRebuildStalled"}', value: 1}]}
      - {expr: *firing, eval_time: 55m}

  - name: no node can take over
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_slots_absent{job="holdfast", instance="m0"}', values: 0x4 4x34 0}
      - {series: 'holdfast_data_slots_filling{job="holdfast", instance="m0"}', values: 0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m}
      - {expr: *firing, eval_time: 35m, exp_samples: [{labels: '{alertname="HoldfastRebuildStalled"}', value: 1}]}
      - {expr: *firing, eval_time: 40m}

  - name: a disk fails and is then away
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="a", disk_node="a", state="failed"}', values: 0x4 1 0x4}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="a", disk_node="a", state="away"}', values: 0x5 1x3 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - {expr: *firing, eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastDeviceFailed", disk_node="a"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: a disk fills up, and another one reports no space because it is away
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="a", disk_node="a", state="ok"}', values: 1x25}
      - {series: 'holdfast_disk_data_bytes{job="holdfast", instance="m0", device="a"}', values: 100x25}
      - {series: 'holdfast_disk_free_bytes{job="holdfast", instance="m0", device="a"}', values: 21x4 19x19 21}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m0", device="b", disk_node="b", state="ok"}', values: 0x25}
      - {series: 'holdfast_disk_data_bytes{job="holdfast", instance="m0", device="b"}', values: 100x25}
      - {series: 'holdfast_disk_free_bytes{job="holdfast", instance="m0", device="b"}', values: 0x25}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastNearFull", disk_node="a"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: data stays on the wrong class, although a job tries to move it
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_misplaced_volumes{job="holdfast", instance="m0"}', values: 0x4 1x24 0x1 1x37 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 64m}
      - {expr: *firing, eval_time: 65m, exp_samples: [{labels: '{alertname="HoldfastDataMisplaced"}', value: 1}]}
      - {expr: *firing, eval_time: 85m}

  - name: a data center is lost, returns and catches up
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_stretch_zone_up{job="holdfast", instance="m0", stretch_zone="west", role="data"}', values: 1x4 0x24 1x30}
      - {series: 'holdfast_stretch_zone_behind{job="holdfast", instance="m0", stretch_zone="west", role="data"}', values: 0x4 1x44 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastZoneDown"}', value: 1}]}
      - {expr: *firing, eval_time: 29m, exp_samples: [{labels: '{alertname="HoldfastZoneDown"}', value: 1}]}
      - {expr: *firing, eval_time: 44m}
      - {expr: *firing, eval_time: 45m, exp_samples: [{labels: '{alertname="HoldfastZoneBehind"}', value: 1}]}
      - {expr: *firing, eval_time: 50m}

  - name: the storage network fails
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_storage_network_fallback{job="holdfast", instance="m0", network="storage"}', values: 0x4 1x14 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastStorageNetworkFailing"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: a read finds a bad copy
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_found_bad_copies_total{job="holdfast", instance="m0"}', values: 0x4 1x61}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastCorruption"}', value: 1}]}
      - {expr: *firing, eval_time: 66m}

  - name: a snapshot has lost data
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_data_unreadable_files{job="holdfast", instance="m0", fault="unavailable"}', values: 1x20}
      - {series: 'holdfast_data_damaged_snapshots{job="holdfast", instance="m0"}', values: 0x4 1x9 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastDataLost"}', value: 1}]}
      - {expr: *firing, eval_time: 15m}

  - name: the scrub finds a bad copy
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_scrub_bad{job="holdfast", instance="m0"}', values: 0x4 1x4 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastCorruption"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: no scrub ends for two periods and a day
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_scrub_period_seconds{job="holdfast", instance="m0"}', values: 140x70}
      - {series: 'holdfast_scrub_last_pass_timestamp_seconds{job="holdfast", instance="m0"}', values: -86400x69 4200}
    promql_expr_test:
      - {expr: *firing, eval_time: 64m}
      - {expr: *firing, eval_time: 65m, exp_samples: [{labels: '{alertname="HoldfastScrubOverdue"}', value: 1}]}
      - {expr: *firing, eval_time: 70m}

  - name: the first scrub is paused
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_scrub_paused{job="holdfast", instance="m0"}', values: 0x4 1x64 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 64m}
      - {expr: *firing, eval_time: 65m, exp_samples: [{labels: '{alertname="HoldfastScrubOverdue"}', value: 1}]}
      - {expr: *firing, eval_time: 70m}

  - name: a request hangs while the operator is down
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_client_oldest_request_seconds{job="holdfast", instance="c0", volume="v", pod_node="a"}', values: 29x4 60+60x4 0}
      - {series: 'holdfast_volume_used_bytes{job="holdfast", instance="c0", volume="v"}', values: 1x10}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="db", claim_namespace="shop"}', values: 1 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - {expr: *firing, eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastMountStalled", claim="db"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}
    alert_rule_test:
      - alertname: HoldfastMountStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: holdfast, instance: c0, pod_node: a, volume: v, claim: db, claim_namespace: shop}
            exp_annotations:
              summary: A file operation is hanging.
              description: Claim shop/db has a request on a that has waited for 2m 0s. Run `holdfast doctor --data DIR --check mounts`.
              runbook_url: docs/operate/runbooks.md#holdfastmountstalled

  - name: a volume without a claim loses its session
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_client_session_lost{job="holdfast", instance="c0", volume="v"}', values: 0x4 1x4 stale}
      - {series: 'holdfast_volume_used_bytes{job="holdfast", instance="c0", volume="v"}', values: 1x9 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastMountLost"}', value: 1}]}
      - {expr: *firing, eval_time: 10m}

  - name: unsynced writes are lost
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_client_lost_files_total{job="holdfast", instance="c0", volume="v"}', values: 0x4 1x16}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="db", claim_namespace="shop"}', values: 1x21}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastMountLost", claim="db"}', value: 1}]}
      - {expr: *firing, eval_time: 21m}

  - name: a node is fenced
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_sessions_fenced_total{job="holdfast", instance="m0"}', values: 3x4 4x16}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - {expr: *firing, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastNodeFenced"}', value: 1}]}
      - {expr: *firing, eval_time: 21m}

  - name: an unmounted claim, which two operators name, lacks bytes
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_usage_bytes{job="holdfast", instance="m0", volume="v"}', values: 89x4 90x10}
      - {series: 'holdfast_usage_limit_bytes{job="holdfast", instance="m0", volume="v"}', values: 100x14 200}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="db", claim_namespace="shop"}', values: 1x15}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o1", volume="v", claim="db", claim_namespace="shop"}', values: 1x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastClaimNearFull", claim="db"}', value: 1}]}
      - {expr: *firing, eval_time: 15m}

  - name: a block volume is fully allocated
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_usage_bytes{job="holdfast", instance="m0", volume="v"}', values: 100x15}
      - {series: 'holdfast_usage_limit_bytes{job="holdfast", instance="m0", volume="v"}', values: 100x15}
      - {series: 'holdfast_volume_block{job="holdfast", instance="m0", volume="v"}', values: 1x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m}

  - name: a volume that was bound to another claim lacks inodes
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_usage_bytes{job="holdfast", instance="m0", volume="v"}', values: 1x15}
      - {series: 'holdfast_usage_limit_bytes{job="holdfast", instance="m0", volume="v"}', values: 100x15}
      - {series: 'holdfast_usage_inodes{job="holdfast", instance="m0", volume="v"}', values: 89x4 90x9 1}
      - {series: 'holdfast_usage_inodes_limit{job="holdfast", instance="m0", volume="v"}', values: 100x15}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="old", claim_namespace="shop"}', values: 1 stale}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="db", claim_namespace="shop"}', values: _ 1x14}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastClaimNearFull", claim="db"}', value: 1}]}
      - {expr: *firing, eval_time: 15m}

  - name: the disk of a cache hangs and then fails, while another cache is full
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_read_cache_state{job="holdfast", instance="c0", state="hung"}', values: 0x4 1x4 0x10}
      - {series: 'holdfast_read_cache_state{job="holdfast", instance="c0", state="failed"}', values: 0x9 1x9 0}
      - {series: 'holdfast_read_cache_state{job="holdfast", instance="c1", state="disk-full"}', values: 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastReadCacheFailed"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: a certificate cannot be renewed
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_certificate_warning{job="holdfast", instance="m0"}', values: 0x4 1x19 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastCertificateExpiring"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: the last replica stops making backups
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_metadata_backup_interval_seconds{job="holdfast", instance="m0"}', values: 140x25}
      - {series: 'holdfast_metadata_backup_age_seconds{job="holdfast", instance="m0"}', values: 0+60x24 0}
      - {series: 'holdfast_metadata_backup_interval_seconds{job="holdfast", instance="m1"}', values: 140x25}
      - {series: 'holdfast_metadata_backup_age_seconds{job="holdfast", instance="m1"}', values: 9000+60x25}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastBackupOld"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: the first scheduled backup fails
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_metadata_backup_interval_seconds{job="holdfast", instance="m0"}', values: 3600x20}
      - {series: 'holdfast_metadata_backup_age_seconds{job="holdfast", instance="m0"}', values: _x20 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - {expr: *firing, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastBackupOld"}', value: 1}]}
      - {expr: *firing, eval_time: 20m}

  - name: a snapshot schedule fails
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_snapshot_schedules_failing{job="holdfast", instance="m0"}', values: 0x4 1x19 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastSnapshotsFailing"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: the recovery point falls behind
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_current{job="holdfast", instance="m0"}', values: 1x4 0x19 1}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="HoldfastBucketBehind"}', value: 1}]}
      - {expr: *firing, eval_time: 25m}

  - name: garbage collection in the bucket keeps failing
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_failures_total{job="holdfast", instance="m0"}', values: 0x4 1+1x30 31x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m}
      - {expr: *firing, eval_time: 35m, exp_samples: [{labels: '{alertname="HoldfastBucketFailing"}', value: 1}]}
      - {expr: *firing, eval_time: 51m}

  - name: an object is lost and replaced
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_lost_objects_total{job="holdfast", instance="m0"}', values: 0x4 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastBucketLosesObjects"}', value: 1}]}

  - name: the store denies a deletion
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_undeletable_objects{job="holdfast", instance="m0"}', values: 0x4 1x34 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m}
      - {expr: *firing, eval_time: 35m, exp_samples: [{labels: '{alertname="HoldfastBucketDeniesDeletions"}', value: 1}]}
      - {expr: *firing, eval_time: 40m}

  - name: a blob is missing
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_damaged_blobs{job="holdfast", instance="m0"}', values: 0x4 1x9 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastBucketDamaged"}', value: 1}]}
      - {expr: *firing, eval_time: 15m}

  - name: a gateway does not serve all its exports
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_gateway_ready{job="holdfast", instance="m0", gateway="nfs"}', values: 1x4 0x14 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="HoldfastGatewayUnavailable"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a replica stays on an untrusted node
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_untrusted_replicas{job="holdfast", instance="o"}', values: 1x69 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m}
      - expr: *firing
        eval_time: 61m
        exp_samples: [{labels: '{alertname="HoldfastMetadataUntrusted"}', value: 1}]
      - {expr: *firing, eval_time: 72m}

  - name: the KMS is sealed
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_kms_ready{job="holdfast", instance="m0"}', values: 0x9 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="HoldfastKmsFailing"}', value: 1}]
      - {expr: *firing, eval_time: 11m}

  - name: a Site never becomes ready
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_site_ready{job="holdfast", instance="m0", site="west"}', values: 0x19 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="HoldfastSiteNotReady"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a Replication never reaches the leader
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_replication_ready{job="holdfast", instance="m0", replication="db"}', values: 0x19 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="HoldfastReplicationNotReady"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a replication misses its recovery point objective
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_replication_rpo_met{job="holdfast", instance="m0", replication="db", site="west"}', values: 1x4 0x14 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="HoldfastRecoveryPointMissed"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: both sites have changed the same files
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_replication_conflicts{job="holdfast", instance="m0", replication="home", site="west"}', values: 0x4 2x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="HoldfastReplicationConflict"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: two sites have diverged
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_replication_split_brain{job="holdfast", instance="m0", replication="db", site="west"}', values: 0x4 1x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="HoldfastSplitBrain"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a plan has no backup from two intervals
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_volume_backup_overdue{job="holdfast", instance="m0", plan="db", target="vault"}', values: 0x4 1x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m}
      - expr: *firing
        eval_time: 7m
        exp_samples: [{labels: '{alertname="HoldfastVolumeBackupOverdue"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: the newest backup of a plan is partial
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_volume_backup_at_risk{job="holdfast", instance="m0", plan="db", target="vault"}', values: 0x4 1x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="HoldfastVolumeBackupAtRisk"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a target without plans has damaged backups
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_volume_backup_target_at_risk{job="holdfast", instance="m0", target="vault"}', values: 0x4 1x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="HoldfastVolumeBackupAtRisk"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a backup target fails its maintenance
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_volume_backup_target_up{job="holdfast", instance="m0", target="vault"}', values: 0x34 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m}
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="HoldfastBackupTargetFailing"}', value: 1}]
      - {expr: *firing, eval_time: 36m}

  - name: somebody adds a lifecycle rule to the bucket
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_bucket_harmful_rules{job="holdfast", instance="m0"}', values: 0x4 1x14 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="HoldfastBucketRuleHarmful"}', value: 1}]
      - {expr: *firing, eval_time: 21m}

  - name: a BackupPlan never reaches the leader
    interval: 1m
    input_series:
      - *up
      - *leader
      - {series: 'holdfast_operator_plan_ready{job="holdfast", instance="m0", plan="db"}', values: 0x34 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m}
      - expr: *firing
        eval_time: 31m
        exp_samples: [{labels: '{alertname="HoldfastBackupPlanNotReady"}', value: 1}]
      - {expr: *firing, eval_time: 36m}

  # m0 leads with release 0.1, and m1 takes over. Then twelve agents restart and catch up, for 48 minutes without a gap.
  - name: a rolling upgrade
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", instance="m0"}', values: 1x9 0 1x59}
      - {series: 'up{job="holdfast", instance="m1"}', values: 1x5 0 1x63}
      - {series: 'holdfast_scrub_passes{job="holdfast", instance="m0"}', values: 1x8 stale}
      - {series: 'holdfast_raft_leader{job="holdfast", instance="m1"}', values: _x7 0x2 1x60}
      - {series: 'holdfast_raft_replica_up{job="holdfast", instance="m1", address="m0"}', values: _x10 0 0 1x58}
      - {series: 'holdfast_sessions_fenced_total{job="holdfast", instance="m0"}', values: 2x9 stale 0x59}
      - {series: 'holdfast_bucket_current{job="holdfast", instance="m1"}', values: _x10 0 1x59}
      - {series: 'holdfast_data_at_risk{job="holdfast", instance="m1"}', values: _x10 0x4 1x47 0x7}
      - {series: 'holdfast_data_copies{job="holdfast", instance="m1"}', values: _x10 2x4 1x47 2x7}
      - {series: 'holdfast_data_slots_absent{job="holdfast", instance="m1"}', values: _x10 0x4 4x47 0x7}
      - {series: 'holdfast_data_slots_filling{job="holdfast", instance="m1"}', values: _x10 0x60}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="a", disk_node="a", state="ok"}', values: _x10 1x4 0x3 1x51}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="b", disk_node="b", state="ok"}', values: _x10 1x8 0x3 1x47}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="c", disk_node="c", state="ok"}', values: _x10 1x12 0x3 1x43}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="d", disk_node="d", state="ok"}', values: _x10 1x16 0x3 1x39}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="e", disk_node="e", state="ok"}', values: _x10 1x20 0x3 1x35}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="f", disk_node="f", state="ok"}', values: _x10 1x24 0x3 1x31}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="g", disk_node="g", state="ok"}', values: _x10 1x28 0x3 1x27}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="h", disk_node="h", state="ok"}', values: _x10 1x32 0x3 1x23}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="i", disk_node="i", state="ok"}', values: _x10 1x36 0x3 1x19}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="j", disk_node="j", state="ok"}', values: _x10 1x40 0x3 1x15}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="k", disk_node="k", state="ok"}', values: _x10 1x44 0x3 1x11}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="l", disk_node="l", state="ok"}', values: _x10 1x48 0x3 1x7}
      - {series: 'holdfast_disk_state{job="holdfast", instance="m1", device="a", disk_node="a", state="away"}', values: _x10 0x4 1 0x54}
      - {series: 'up{job="holdfast", instance="c0"}', values: 1x64 0 1x4}
      - {series: 'holdfast_client_oldest_request_seconds{job="holdfast", instance="c0", volume="v"}', values: _x66 35 0x3}
      - {series: 'holdfast_volume_info{job="holdfast", instance="o0", volume="v", claim="db", claim_namespace="shop"}', values: 1x70}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[70m])', eval_time: 70m}
      # The rules did see the restarts.
      - expr: group by (alertname) (count_over_time(ALERTS[70m]))
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="HoldfastNoLeader"}', value: 1}
          - {labels: '{alertname="HoldfastQuorumAtRisk"}', value: 1}
          - {labels: '{alertname="HoldfastProcessDown"}', value: 1}
          - {labels: '{alertname="HoldfastDataAtRisk"}', value: 1}
          - {labels: '{alertname="HoldfastDeviceFailed"}', value: 1}
          - {labels: '{alertname="HoldfastMountStalled"}', value: 1}
          - {labels: '{alertname="HoldfastBucketBehind"}', value: 1}
