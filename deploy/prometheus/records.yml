# Recording rules: figures of the whole cluster, for long retention and for federation. The dashboards and the
# alerts do not need them.
groups:
  - name: ministry-records
    rules:
      - record: operation:ministry_minister_changes:rate5m
        expr: 'sum by (operation) (rate(ministry_minister_change_seconds_count[5m]))'
      # The changes that mounts write behind have no operation, so the rule above lacks them.
      - record: job:ministry_minister_journal_steps:rate5m
        expr: 'sum by (job) (rate(ministry_minister_journal_steps_total[5m]))'
      - record: query:ministry_minister_queries:rate5m
        expr: 'sum by (query) (rate(ministry_minister_query_seconds_count[5m]))'
      - record: direction:ministry_storekeeper_bytes:rate5m
        expr: 'sum by (direction) (rate(ministry_storekeeper_bytes_total[5m]))'
      - record: action:ministry_storekeeper_requests:rate5m
        expr: 'sum by (action) (rate(ministry_storekeeper_request_seconds_count[5m]))'
      - record: job:ministry_raft_commit_seconds:p99_5m
        expr: 'histogram_quantile(0.99, sum by (job, le) (rate(ministry_raft_commit_seconds_bucket[5m])))'
      - record: job:ministry_storage_sync_seconds:p99_5m
        expr: 'histogram_quantile(0.99, sum by (job, le) (rate(ministry_storage_sync_seconds_bucket[5m])))'
      - record: job:ministry_node_disk_available_bytes:sum
        expr: 'sum by (job) (ministry_node_disk_available_bytes)'
