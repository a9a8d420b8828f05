# Checks each alert with made-up values: `promtool test rules deploy/prometheus/alerts_test.yml`.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: MinistryNodeDown
    interval: 15s
    input_series:
      - series: 'up{job="ministry",instance="10.0.0.1:7500",node="aa"}'
        values: '1x4 0x20'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryNodeDown
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryNodeDown
        exp_alerts:
          - exp_labels:
              job: 'ministry'
              instance: '10.0.0.1:7500'
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa at 10.0.0.1:7500 does not answer.'
              runbook_url: docs/operations/runbooks/node-down.md
  - name: MinistryNodesDown
    interval: 15s
    input_series:
      - series: 'up{job="ministry",instance="a"}'
        values: '1x4 0x20'
      - series: 'up{job="ministry",instance="b"}'
        values: '1x4 0x20'
      - series: 'up{job="ministry",instance="c"}'
        values: '1x24'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryNodesDown
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryNodesDown
        exp_alerts:
          - exp_labels:
              severity: 'critical'
            exp_annotations:
              summary: '2 nodes do not answer.'
              runbook_url: docs/operations/runbooks/nodes-down.md
  - name: MinistryWithoutPresident
    interval: 15s
    input_series:
      - series: 'ministry_raft_is_leader{group="0",instance="a"}'
        values: '1x4 0x20'
      - series: 'ministry_raft_is_leader{group="0",instance="b"}'
        values: '0x24'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryWithoutPresident
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryWithoutPresident
        exp_alerts:
          - exp_labels:
              severity: 'critical'
            exp_annotations:
              summary: 'The cluster has no president.'
              runbook_url: docs/operations/runbooks/without-president.md
  - name: MinistryWithoutMinister
    interval: 15s
    input_series:
      - series: 'ministry_raft_is_leader{group="1",instance="a"}'
        values: '1x4 0x20'
      - series: 'ministry_raft_is_leader{group="1",instance="former"}'
        values: '0 NaN'
      - series: 'ministry_raft_is_leader{group="1",instance="b"}'
        values: '0x24'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryWithoutMinister
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryWithoutMinister
        exp_alerts:
          - exp_labels:
              group: '1'
              severity: 'critical'
            exp_annotations:
              summary: 'Ministry 1 has no minister.'
              runbook_url: docs/operations/runbooks/without-minister.md
  - name: MinistryManyAppointments
    interval: 15s
    input_series:
      - series: 'ministry_president_logged_orders_total{order="appoint",instance="a"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryManyAppointments
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryManyAppointments
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: 'Ministers were replaced 40 times in 15 minutes.'
              runbook_url: docs/operations/runbooks/many-appointments.md
  - name: MinistryDiskAlmostFull
    interval: 15s
    input_series:
      - series: 'ministry_node_disk_available_bytes{node="aa"}'
        values: '500000000x60'
      - series: 'ministry_node_disk_bytes{node="aa"}'
        values: '10000000000x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryDiskAlmostFull
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryDiskAlmostFull
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'The disk of node aa has 5% left for file data.'
              runbook_url: docs/operations/runbooks/disk-almost-full.md
  - name: MinistrySnapshotOverdue
    interval: 15s
    input_series:
      - series: 'ministry_president_overdue_schedules{node="aa"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistrySnapshotOverdue
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistrySnapshotOverdue
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'A schedule of snapshots is overdue.'
              runbook_url: docs/operations/runbooks/snapshot-overdue.md
  - name: MinistryBackupOverdue
    interval: 15s
    input_series:
      - series: 'ministry_president_overdue_backups{node="aa"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryBackupOverdue
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryBackupOverdue
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'A backup is overdue.'
              runbook_url: docs/operations/runbooks/backup-overdue.md
  - name: MinistryTierUnreachable
    interval: 15s
    input_series:
      - series: 'ministry_node_tier_unreachable{node="aa",tier="cloud"}'
        values: '1x120'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryTierUnreachable
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryTierUnreachable
        exp_alerts:
          - exp_labels:
              node: 'aa'
              tier: 'cloud'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa cannot use the tier cloud.'
              runbook_url: docs/operations/runbooks/tier-unreachable.md
  - name: MinistryTierPaused
    interval: 15s
    input_series:
      - series: 'ministry_president_tier_paused{node="aa",tier="cloud"}'
        values: '1x120'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryTierPaused
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryTierPaused
        exp_alerts:
          - exp_labels:
              node: 'aa'
              tier: 'cloud'
              severity: 'warning'
            exp_annotations:
              summary: 'The tier cloud is paused.'
              runbook_url: docs/operations/runbooks/tier-paused.md
  - name: MinistryColdDataDamaged
    interval: 15s
    input_series:
      - series: 'ministry_president_tier_bytes{node="aa",tier="cloud",state="unreadable"}'
        values: '1x120'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryColdDataDamaged
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryColdDataDamaged
        exp_alerts:
          - exp_labels:
              node: 'aa'
              tier: 'cloud'
              state: 'unreadable'
              severity: 'warning'
            exp_annotations:
              summary: 'Bytes in the tier cloud are unreadable.'
              runbook_url: docs/operations/runbooks/cold-data-damaged.md
  - name: MinistrySnapshotsFillDisks
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_saved_bytes_total{node="aa"}'
        values: '0+1000000000x60'
      - series: 'ministry_node_disk_available_bytes{node="aa"}'
        values: '2000000000x60'
      - series: 'ministry_node_disk_bytes{node="aa"}'
        values: '10000000000x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistrySnapshotsFillDisks
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistrySnapshotsFillDisks
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Snapshots fill the disk of node aa.'
              runbook_url: docs/operations/runbooks/snapshots-fill-disks.md
  - name: MinistryDiskFull
    interval: 15s
    input_series:
      - series: 'ministry_node_disk_available_bytes{node="aa"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryDiskFull
        exp_alerts: []
      - eval_time: 5m
        alertname: MinistryDiskFull
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'critical'
            exp_annotations:
              summary: 'The disk of node aa is full.'
              runbook_url: docs/operations/runbooks/disk-full.md
  - name: MinistryDamagedBlocks
    interval: 15s
    input_series:
      - series: 'ministry_storage_damaged_blocks_total{node="aa"}'
        values: '0x10 3x50'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryDamagedBlocks
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryDamagedBlocks
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa has found damaged blocks.'
              runbook_url: docs/operations/runbooks/damaged-blocks.md
  - name: MinistryDamagedNode
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_damaged_objects{node="aa"}'
        values: '7x10 8x50'
    alert_rule_test:
      - eval_time: 2m
        alertname: MinistryDamagedNode
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryDamagedNode
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa has had much damaged file data.'
              runbook_url: docs/operations/runbooks/damaged-node.md
  - name: MinistryFilesDisputed
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_disputed_files{node="aa"}'
        values: '0x10 1x50'
    alert_rule_test:
      - eval_time: 2m
        alertname: MinistryFilesDisputed
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryFilesDisputed
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa has files whose replicas differ without a majority.'
              runbook_url: docs/operations/runbooks/files-disputed.md
  - name: MinistryStoreWentBack
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_store_went_back{node="aa"}'
        values: '0x10 1x50'
    alert_rule_test:
      - eval_time: 2m
        alertname: MinistryStoreWentBack
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryStoreWentBack
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'The file data of node aa was an older copy, or gone.'
              runbook_url: docs/operations/runbooks/store-went-back.md
  - name: MinistryClockDiffers
    interval: 15s
    input_series:
      - series: 'ministry_node_clock_differs{node="aa"}'
        values: '0x10 1x50'
    alert_rule_test:
      - eval_time: 2m
        alertname: MinistryClockDiffers
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryClockDiffers
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'The clock of node aa differs from the majority.'
              runbook_url: docs/operations/runbooks/clock-differs.md
  - name: MinistryWritesWait
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_waiting{node="aa"}'
        values: '0x4 2x20'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryWritesWait
        exp_alerts: []
      - eval_time: 3m
        alertname: MinistryWritesWait
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'critical'
            exp_annotations:
              summary: 'Node aa reports that writes wait for other nodes.'
              runbook_url: docs/operations/runbooks/writes-wait.md
  - name: MinistryWritesLost
    interval: 15s
    input_series:
      - series: 'ministry_minister_writes_lost_total{node="aa"}'
        values: '0x10 1x50'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryWritesLost
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryWritesLost
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'critical'
            exp_annotations:
              summary: 'Acknowledged writes of a client were lost.'
              runbook_url: docs/operations/runbooks/writes-lost.md
  - name: MinistrySlowLog
    interval: 15s
    input_series:
      - series: 'ministry_raft_log_sync_seconds_sum{node="aa"}'
        values: '0+6x80'
      - series: 'ministry_raft_log_sync_seconds_count{node="aa"}'
        values: '0+20x80'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistrySlowLog
        exp_alerts: []
      - eval_time: 18m
        alertname: MinistrySlowLog
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'A synced write of the log takes 300ms on node aa.'
              runbook_url: docs/operations/runbooks/slow-log.md
  - name: MinistryBusy
    interval: 15s
    input_series:
      - series: 'ministry_minister_busy_total{node="aa"}'
        values: '0+600x80'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryBusy
        exp_alerts: []
      - eval_time: 18m
        alertname: MinistryBusy
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa rejects requests of clients because it has too many.'
              runbook_url: docs/operations/runbooks/busy.md
  - name: MinistryApplyLag
    interval: 15s
    input_series:
      - series: 'ministry_raft_apply_lag{node="aa",group="1"}'
        values: '50000x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryApplyLag
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryApplyLag
        exp_alerts:
          - exp_labels:
              group: '1'
              severity: 'warning'
            exp_annotations:
              summary: 'A member is 50000 entries behind in group 1.'
              runbook_url: docs/operations/runbooks/apply-lag.md
  - name: MinistryScrubOverdue
    interval: 15s
    input_series:
      - series: 'ministry_storekeeper_scrub_age_seconds{node="aa"}'
        values: '100x4 2700000x20'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryScrubOverdue
        exp_alerts: []
      - eval_time: 5m
        alertname: MinistryScrubOverdue
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'Node aa has not verified its data for 31d 6h 0m 0s.'
              runbook_url: docs/operations/runbooks/scrub-overdue.md
  - name: MinistryMemoryLow
    interval: 15s
    input_series:
      - series: 'ministry_machine_memory_available_bytes{node="aa"}'
        values: '100x80'
      - series: 'ministry_machine_memory_bytes{node="aa"}'
        values: '10000x80'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryMemoryLow
        exp_alerts: []
      - eval_time: 15m
        alertname: MinistryMemoryLow
        exp_alerts:
          - exp_labels:
              node: 'aa'
              severity: 'warning'
            exp_annotations:
              summary: 'The machine of node aa has 1% of its memory left.'
              runbook_url: docs/operations/runbooks/memory-low.md
  - name: MinistryConnectionsRefused
    interval: 15s
    input_series:
      - series: 'ministry_transport_refused_total{reason="version",instance="a"}'
        values: '0+5x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryConnectionsRefused
        exp_alerts: []
      - eval_time: 20m
        alertname: MinistryConnectionsRefused
        exp_alerts:
          - exp_labels:
              reason: 'version'
              severity: 'warning'
            exp_annotations:
              summary: 'Nodes reject connections: version.'
              runbook_url: docs/operations/runbooks/connections-refused.md
  - name: MinistryVersionsDiffer
    interval: 1m
    input_series:
      - series: 'ministry_build_info{job="ministry",version="1",instance="a"}'
        values: '1x3000'
      - series: 'ministry_build_info{job="ministry",version="2",instance="b"}'
        values: '1x3000'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryVersionsDiffer
        exp_alerts: []
      - eval_time: 26h
        alertname: MinistryVersionsDiffer
        exp_alerts:
          - exp_labels:
              severity: 'info'
            exp_annotations:
              summary: 'The nodes have 2 different versions.'
              runbook_url: docs/operations/runbooks/versions-differ.md
  - name: MinistryReplicasMissing
    interval: 1m
    input_series:
      - series: 'ministry_president_placement_groups{state="degraded"}'
        values: '0 7x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryReplicasMissing
        exp_alerts: []
      - eval_time: 40m
        alertname: MinistryReplicasMissing
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: '7 placement groups lack a replica.'
              runbook_url: docs/operations/runbooks/replicas-missing.md
  - name: MinistryStateReplaced
    interval: 1m
    input_series:
      - series: 'ministry_minister_refills_total{node="a"}'
        values: '0 1x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryStateReplaced
        exp_alerts: []
      - eval_time: 40m
        alertname: MinistryStateReplaced
        exp_alerts:
          - exp_labels:
              node: 'a'
              severity: 'warning'
            exp_annotations:
              summary: 'The metadata on node a was wrong and was replaced.'
              runbook_url: docs/operations/runbooks/state-replaced.md
  - name: MinistryMountLostData
    interval: 1m
    input_series:
      - series: 'ministry_client_lost_bytes_total{instance="a"}'
        values: '0 1x60'
    alert_rule_test:
      - eval_time: 0s
        alertname: MinistryMountLostData
        exp_alerts: []
      - eval_time: 40m
        alertname: MinistryMountLostData
        exp_alerts:
          - exp_labels:
              instance: 'a'
              severity: 'critical'
            exp_annotations:
              summary: 'The mount a could not store changes that it had accepted.'
              runbook_url: docs/operations/runbooks/mount-lost-data.md
  - name: MinistryQuotaAlmostFull
    interval: 5m
    input_series:
      - series: 'ministry_quota_used_bytes{path="/team"}'
        values: '90 95 95 10 NaN'
      - series: 'ministry_quota_limit_bytes{path="/team"}'
        values: '100x3 NaN'
      - series: 'ministry_quota_used_files{path="/team"}'
        values: '1 1 1 10 NaN'
      - series: 'ministry_quota_limit_files{path="/team"}'
        values: '10x3 NaN'
    alert_rule_test:
      - eval_time: 9m
        alertname: MinistryQuotaAlmostFull
        exp_alerts: []
      - eval_time: 10m
        alertname: MinistryQuotaAlmostFull
        exp_alerts:
          - exp_labels:
              path: '/team'
              severity: 'warning'
            exp_annotations:
              summary: '/team uses 95% of its quota.'
              runbook_url: docs/operations/runbooks/quota-almost-full.md
      - eval_time: 15m
        alertname: MinistryQuotaAlmostFull
        exp_alerts:
          - exp_labels:
              path: '/team'
              severity: 'warning'
            exp_annotations:
              summary: '/team uses 100% of its quota.'
              runbook_url: docs/operations/runbooks/quota-almost-full.md
      - eval_time: 20m
        alertname: MinistryQuotaAlmostFull
        exp_alerts: []
  - name: MinistryTransactionStuck
    interval: 1m
    input_series:
      - series: 'ministry_minister_transaction_lock_age_seconds{ministry="2",node="a"}'
        values: '0 6 66 0'
      - series: 'ministry_minister_transaction_lock_age_seconds{ministry="2",node="b"}'
        values: '0x3'
    alert_rule_test:
      - eval_time: 1m
        alertname: MinistryTransactionStuck
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryTransactionStuck
        exp_alerts:
          - exp_labels:
              ministry: '2'
              severity: 'critical'
            exp_annotations:
              summary: 'A transaction has locked names or files of ministry 2 for 66 s.'
              runbook_url: docs/operations/runbooks/transaction-stuck.md
      - eval_time: 3m
        alertname: MinistryTransactionStuck
        exp_alerts: []
  - name: MinistryMigrationStuck
    interval: 1m
    input_series:
      - series: 'ministry_minister_frozen_batch_age_seconds{ministry="2",node="a"}'
        values: '0 6 66 0'
      - series: 'ministry_minister_frozen_batch_age_seconds{ministry="2",node="b"}'
        values: 'NaN NaN NaN NaN'
    alert_rule_test:
      - eval_time: 1m
        alertname: MinistryMigrationStuck
        exp_alerts: []
      - eval_time: 3m
        alertname: MinistryMigrationStuck
        exp_alerts: []
      - eval_time: 2m
        alertname: MinistryMigrationStuck
        exp_alerts:
          - exp_labels:
              ministry: '2'
              severity: 'critical'
            exp_annotations:
              summary: 'A migration has frozen files of ministry 2 for 66 s.'
              runbook_url: docs/operations/runbooks/migration-stuck.md
  - name: MinistryMapNearlyFull
    interval: 1m
    input_series:
      - series: 'ministry_president_ownership_intervals{node="a"}'
        values: '65535x20 65536x20'
      - series: 'ministry_president_ownership_intervals{node="b"}'
        values: '0x41'
    alert_rule_test:
      - eval_time: 20m
        alertname: MinistryMapNearlyFull
        exp_alerts: []
      - eval_time: 25m
        alertname: MinistryMapNearlyFull
        exp_alerts: []
      - eval_time: 35m
        alertname: MinistryMapNearlyFull
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: 'The ownership map has 65536 of 131072 intervals.'
              runbook_url: docs/operations/runbooks/map-nearly-full.md
  - name: MinistryOverloaded
    interval: 1m
    input_series:
      - series: 'ministry_president_unrelieved_nodes{node="a"}'
        values: '2x20 0x30'
      - series: 'ministry_president_unrelieved_nodes{node="b"}'
        values: '0x20 2x20 0x9'
    alert_rule_test:
      - eval_time: 15m
        alertname: MinistryOverloaded
        exp_alerts: []
      - eval_time: 45m
        alertname: MinistryOverloaded
        exp_alerts: []
      - eval_time: 35m
        alertname: MinistryOverloaded
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: 'Balancing finds no relief for 2 of the nodes.'
              runbook_url: docs/operations/runbooks/overloaded.md
  - name: a removed ministry lacks no minister
    interval: 1m
    input_series:
      - series: 'ministry_raft_is_leader{group="2",instance="a"}'
        values: '1 NaN NaN NaN'
      - series: 'ministry_raft_is_leader{group="2",instance="b"}'
        values: '0 NaN NaN NaN'
    alert_rule_test:
      - eval_time: 3m
        alertname: MinistryWithoutMinister
        exp_alerts: []
  - name: planned appointments are no failovers
    interval: 1m
    input_series:
      - series: 'ministry_president_logged_orders_total{order="lead"}'
        values: '0+2x20'
      - series: 'ministry_president_logged_orders_total{order="first-minister"}'
        values: '0+2x20'
    alert_rule_test:
      - eval_time: 20m
        alertname: MinistryManyAppointments
        exp_alerts: []
  - name: MinistryCertificateExpiring
    interval: 1m
    input_series:
      - series: 'ministry_certificate_remaining_seconds{instance="a"}'
        values: '7776000x15 864000x15'
      - series: 'ministry_authority_remaining_seconds{instance="a"}'
        values: '99999999x30'
      - series: 'ministry_certificate_remaining_seconds{instance="b"}'
        values: '864000x30'
      - series: 'ministry_authority_remaining_seconds{instance="b"}'
        values: '864000x30'
    alert_rule_test:
      - eval_time: 15m
        alertname: MinistryCertificateExpiring
        exp_alerts: []
      - eval_time: 30m
        alertname: MinistryCertificateExpiring
        exp_alerts:
          - exp_labels:
              instance: 'a'
              severity: 'warning'
            exp_annotations:
              summary: 'The certificate of a is not renewed, and expires in 10d 0h 0m 0s.'
              runbook_url: docs/operations/runbooks/certificate-expiring.md
  - name: MinistryRotationStuck
    interval: 1m
    input_series:
      - series: 'ministry_authority_rotating{instance="a"}'
        values: '0x5 1 0x9 1x15'
    alert_rule_test:
      - eval_time: 20m
        alertname: MinistryRotationStuck
        exp_alerts: []
      - eval_time: 30m
        alertname: MinistryRotationStuck
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: 'The replacement of the authority does not end.'
              runbook_url: docs/operations/runbooks/rotation-stuck.md
  - name: MinistryAuthorityExpiring
    interval: 1m
    input_series:
      - series: 'ministry_authority_remaining_seconds{instance="a"}'
        values: '31536000x15 25920000x15'
    alert_rule_test:
      - eval_time: 15m
        alertname: MinistryAuthorityExpiring
        exp_alerts: []
      - eval_time: 30m
        alertname: MinistryAuthorityExpiring
        exp_alerts:
          - exp_labels:
              severity: 'warning'
            exp_annotations:
              summary: 'The authority of the cluster expires in 300d 0h 0m 0s.'
              runbook_url: docs/operations/runbooks/authority-expiring.md
