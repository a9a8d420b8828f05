# Alerts for Prometheus. `runbook_url` is the path of a page in this repository.
# Set an external URL in front of it if your people read the pages elsewhere.
groups:
  - name: ministry
    rules:
      - alert: MinistryNodeDown
        expr: 'up{job="ministry"} == 0'
        for: 15s
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} at {{ $labels.instance }} does not answer.'
          runbook_url: docs/operations/runbooks/node-down.md
      - alert: MinistryNodesDown
        expr: 'count(up{job="ministry"} == 0) >= 2'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} nodes do not answer.'
          runbook_url: docs/operations/runbooks/nodes-down.md
      - alert: MinistryWithoutPresident
        expr: '(max(ministry_raft_is_leader{group="0"}) or vector(0)) == 0'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'The cluster has no president.'
          runbook_url: docs/operations/runbooks/without-president.md
      - alert: MinistryWithoutMinister
        expr: 'max by (group) (ministry_raft_is_leader{group!="0"}) == 0'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'Ministry {{ $labels.group }} has no minister.'
          runbook_url: docs/operations/runbooks/without-minister.md
      - alert: MinistryManyAppointments
        expr: 'sum(increase(ministry_president_logged_orders_total{order="appoint"}[15m])) > 10'
        labels:
          severity: warning
        annotations:
          summary: 'Ministers were replaced {{ $value | printf "%.0f" }} times in 15 minutes.'
          runbook_url: docs/operations/runbooks/many-appointments.md
      - alert: MinistryDiskAlmostFull
        expr: 'ministry_node_disk_available_bytes / ministry_node_disk_bytes < 0.1 and ministry_node_disk_available_bytes >= 1048576'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The disk of node {{ $labels.node }} has {{ $value | humanizePercentage }} left for file data.'
          runbook_url: docs/operations/runbooks/disk-almost-full.md
      - alert: MinistrySnapshotOverdue
        expr: 'ministry_president_overdue_schedules > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A schedule of snapshots is overdue.'
          runbook_url: docs/operations/runbooks/snapshot-overdue.md
      - alert: MinistryBackupOverdue
        expr: 'ministry_president_overdue_backups > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A backup is overdue.'
          runbook_url: docs/operations/runbooks/backup-overdue.md
      - alert: MinistryTierUnreachable
        expr: 'ministry_node_tier_unreachable > 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} cannot use the tier {{ $labels.tier }}.'
          runbook_url: docs/operations/runbooks/tier-unreachable.md
      - alert: MinistryTierPaused
        expr: 'ministry_president_tier_paused > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'The tier {{ $labels.tier }} is paused.'
          runbook_url: docs/operations/runbooks/tier-paused.md
      - alert: MinistryColdDataDamaged
        expr: 'ministry_president_tier_bytes{state=~"degraded|unreadable"} > 0'
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: 'Bytes in the tier {{ $labels.tier }} are {{ $labels.state }}.'
          runbook_url: docs/operations/runbooks/cold-data-damaged.md
      - alert: MinistrySnapshotsFillDisks
        expr: 'increase(ministry_storekeeper_saved_bytes_total[1d]) > ministry_node_disk_available_bytes and ministry_node_disk_available_bytes / ministry_node_disk_bytes < 0.25'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Snapshots fill the disk of node {{ $labels.node }}.'
          runbook_url: docs/operations/runbooks/snapshots-fill-disks.md
      - alert: MinistryDiskFull
        expr: 'ministry_node_disk_available_bytes < 1048576'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of node {{ $labels.node }} is full.'
          runbook_url: docs/operations/runbooks/disk-full.md
      - alert: MinistryDamagedBlocks
        expr: 'increase(ministry_storage_damaged_blocks_total[1h]) > 0'
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} has found damaged blocks.'
          runbook_url: docs/operations/runbooks/damaged-blocks.md
      - alert: MinistryDamagedNode
        expr: 'ministry_storekeeper_damaged_objects >= 8'
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} has had much damaged file data.'
          runbook_url: docs/operations/runbooks/damaged-node.md
      - alert: MinistryFilesDisputed
        expr: 'ministry_storekeeper_disputed_files > 0'
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} has files whose replicas differ without a majority.'
          runbook_url: docs/operations/runbooks/files-disputed.md
      - alert: MinistryStoreWentBack
        expr: 'ministry_storekeeper_store_went_back > 0'
        labels:
          severity: warning
        annotations:
          summary: 'The file data of node {{ $labels.node }} was an older copy, or gone.'
          runbook_url: docs/operations/runbooks/store-went-back.md
      - alert: MinistryClockDiffers
        expr: 'ministry_node_clock_differs > 0'
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: 'The clock of node {{ $labels.node }} differs from the majority.'
          runbook_url: docs/operations/runbooks/clock-differs.md
      - alert: MinistryWritesWait
        expr: 'ministry_storekeeper_waiting > 0 or ministry_president_placement_groups{state="waiting"} > 0'
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.node }} reports that writes wait for other nodes.'
          runbook_url: docs/operations/runbooks/writes-wait.md
      - alert: MinistryWritesLost
        expr: 'increase(ministry_minister_writes_lost_total[1h]) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'Acknowledged writes of a client were lost.'
          runbook_url: docs/operations/runbooks/writes-lost.md
      - alert: MinistrySlowLog
        expr: 'rate(ministry_raft_log_sync_seconds_sum[5m]) / rate(ministry_raft_log_sync_seconds_count[5m]) > 0.1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A synced write of the log takes {{ $value | humanizeDuration }} on node {{ $labels.node }}.'
          runbook_url: docs/operations/runbooks/slow-log.md
      - alert: MinistryBusy
        expr: 'rate(ministry_minister_busy_total[5m]) > 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} rejects requests of clients because it has too many.'
          runbook_url: docs/operations/runbooks/busy.md
      - alert: MinistryApplyLag
        expr: 'max by (group) (ministry_raft_apply_lag or label_replace(ministry_minister_clerk_lag, "group", "$1", "ministry", "(.*)")) > 10000'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'A member is {{ $value | printf "%.0f" }} entries behind in group {{ $labels.group }}.'
          runbook_url: docs/operations/runbooks/apply-lag.md
      - alert: MinistryScrubOverdue
        expr: 'ministry_storekeeper_scrub_age_seconds > 30 * 86400'
        labels:
          severity: warning
        annotations:
          summary: 'Node {{ $labels.node }} has not verified its data for {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbooks/scrub-overdue.md
      - alert: MinistryMemoryLow
        expr: 'ministry_machine_memory_available_bytes / ministry_machine_memory_bytes < 0.05'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The machine of node {{ $labels.node }} has {{ $value | humanizePercentage }} of its memory left.'
          runbook_url: docs/operations/runbooks/memory-low.md
      - alert: MinistryConnectionsRefused
        expr: 'sum by (reason) (increase(ministry_transport_refused_total[15m])) > 20'
        labels:
          severity: warning
        annotations:
          summary: 'Nodes reject connections: {{ $labels.reason }}.'
          runbook_url: docs/operations/runbooks/connections-refused.md
      - alert: MinistryVersionsDiffer
        expr: 'count(count by (version) (ministry_build_info{job="ministry"})) > 1'
        for: 1d
        labels:
          severity: info
        annotations:
          summary: 'The nodes have {{ $value }} different versions.'
          runbook_url: docs/operations/runbooks/versions-differ.md
      - alert: MinistryReplicasMissing
        expr: 'max(sum by (instance) (ministry_president_placement_groups{state!="whole"})) > 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: '{{ $value }} placement groups lack a replica.'
          runbook_url: docs/operations/runbooks/replicas-missing.md
      - alert: MinistryStateReplaced
        expr: 'increase(ministry_minister_refills_total[1h]) > 0'
        labels:
          severity: warning
        annotations:
          summary: 'The metadata on node {{ $labels.node }} was wrong and was replaced.'
          runbook_url: docs/operations/runbooks/state-replaced.md
      - alert: MinistryMountLostData
        expr: 'increase(ministry_client_lost_bytes_total[1h]) > 0 or increase(ministry_client_journal_lost_total[1h]) > 0'
        labels:
          severity: critical
        annotations:
          summary: 'The mount {{ $labels.instance }} could not store changes that it had accepted.'
          runbook_url: docs/operations/runbooks/mount-lost-data.md
      - alert: MinistryQuotaAlmostFull
        expr: 'max by (path) (ministry_quota_used_bytes / ministry_quota_limit_bytes > 0.9 or ministry_quota_used_files / ministry_quota_limit_files > 0.9)'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.path }} uses {{ $value | humanizePercentage }} of its quota.'
          runbook_url: docs/operations/runbooks/quota-almost-full.md
      - alert: MinistryTransactionStuck
        expr: 'max by (ministry) (ministry_minister_transaction_lock_age_seconds) > 30'
        labels:
          severity: critical
        annotations:
          summary: 'A transaction has locked names or files of ministry {{ $labels.ministry }} for {{ $value | printf "%.0f" }} s.'
          runbook_url: docs/operations/runbooks/transaction-stuck.md
      - alert: MinistryMigrationStuck
        expr: 'max by (ministry) (ministry_minister_frozen_batch_age_seconds) > 30'
        labels:
          severity: critical
        annotations:
          summary: 'A migration has frozen files of ministry {{ $labels.ministry }} for {{ $value | printf "%.0f" }} s.'
          runbook_url: docs/operations/runbooks/migration-stuck.md
      - alert: MinistryMapNearlyFull
        expr: 'max(ministry_president_ownership_intervals) >= 65536'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The ownership map has {{ $value }} of 131072 intervals.'
          runbook_url: docs/operations/runbooks/map-nearly-full.md
      - alert: MinistryOverloaded
        expr: 'max(ministry_president_unrelieved_nodes) > 0'
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: 'Balancing finds no relief for {{ $value }} of the nodes.'
          runbook_url: docs/operations/runbooks/overloaded.md
      - alert: MinistryCertificateExpiring
        expr: 'ministry_certificate_remaining_seconds < 90 * 86400 and ministry_certificate_remaining_seconds < ministry_authority_remaining_seconds'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.instance }} is not renewed, and expires in {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbooks/certificate-expiring.md
      - alert: MinistryAuthorityExpiring
        expr: 'min(ministry_authority_remaining_seconds) < 365 * 86400'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The authority of the cluster expires in {{ $value | humanizeDuration }}.'
          runbook_url: docs/operations/runbooks/authority-expiring.md
      - alert: MinistryRotationStuck
        expr: 'max(ministry_authority_rotating) == 1'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: 'The replacement of the authority does not end.'
          runbook_url: docs/operations/runbooks/rotation-stuck.md
