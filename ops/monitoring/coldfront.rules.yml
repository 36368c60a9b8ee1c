# Prometheus alerts for the engine, the archiver and the compactor, which must be scraped as job "coldfront".
# The response to each alert is described in docs/operations/runbooks.md under the name that `runbook` gives.
# `make test-external WHAT=alerts` provokes each alert. Write an age as a multiple of 60, 3600 or 86400, so that it can shorten it.
groups:
  - name: coldfront
    rules:
      - alert: ColdfrontDown
        expr: up{job="coldfront"} == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not responding: the engine, the archiver or the compactor is not running"
          runbook: a-program-is-down
      - alert: ColdfrontWorkersStalled
        # The alerts on drains and automatic maintenance depend on the reports of background workers.
        expr: time() - coldfront_engine_report_due_timestamp_seconds > 10 * 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The background workers have stopped reporting on database {{ $labels.database }}"
          runbook: background-workers-do-not-run
      - alert: ColdfrontCheckFails
        # Keep this duration above `coldfront.status_interval`, so that one unlucky check raises no alert.
        expr: coldfront_status_check_errors > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: "coldfront.check() reports errors in database {{ $labels.database }}"
          runbook: the-check-reports-errors
      - alert: ColdfrontStatusStale
        # The gauges of the status keep their last values when they cannot be collected.
        expr: time() - coldfront_status_due_timestamp_seconds > 15 * 60
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The status of database {{ $labels.database }} is out of date, so new problems may not show"
          runbook: the-status-is-out-of-date
      - alert: ColdfrontCommitInDoubt
        # Only the second counter has the commits that were canceled while the catalog was silent.
        expr: >-
          increase(coldfront_gateway_commits_total{outcome="unknown"}[15m]) > 0
          or on (instance) increase(coldfront_engine_statements_total{outcome="08007"}[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "The outcome of a catalog commit is unknown (SQLSTATE 08007); check the affected table"
          runbook: a-commit-in-doubt
      - alert: ColdfrontCatalogUnreachable
        expr: sum by (instance) (rate(coldfront_gateway_upstream_failures_total{cause!="credentials"}[5m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Requests from {{ $labels.instance }} to the Iceberg catalog are failing"
          runbook: the-catalog-is-lost
      - alert: ColdfrontCredentialsRefused
        expr: increase(coldfront_gateway_upstream_failures_total{cause="credentials"}[5m]) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The catalog or its token endpoint is rejecting the credentials of {{ $labels.instance }}"
          runbook: wrong-credentials
      - alert: ColdfrontLakeFails
        # 08: no connection, 28 and 42501: credentials, 53: memory and disk, 58: the engine, the store or the catalog,
        # XX001: a damaged file. Upkeep includes the probes of check(), which a healthy store may refuse.
        expr: sum by (instance, outcome) (rate(coldfront_engine_statements_total{kind!="upkeep", outcome=~"08...|28...|42501|53...|58...|XX001"}[5m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Statements on cold tables are failing with SQLSTATE {{ $labels.outcome }}"
          runbook: statements-on-cold-tables-fail
      - alert: ColdfrontSpillGrows
        expr: coldfront_engine_spill_bytes > 10e9 or coldfront_engine_spill_bytes > coldfront_engine_spill_limit_bytes / 2
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize1024 }}B of buffered rows have spilled to disk on {{ $labels.instance }}"
          runbook: a-disk-is-full
      - alert: ColdfrontDrainsLag
        # Keep this threshold well above `coldfront.drain_ms`.
        expr: time() - (coldfront_delta_oldest_timestamp_seconds > 0) > 10 * 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.table }} has had undrained rows for {{ $value | humanizeDuration }}"
          runbook: rows-do-not-reach-the-lake
      - alert: ColdfrontPublicationFails
        # The state is late, failed, missing, withdrawn or inherited. Keep this duration above `coldfront.status_interval`.
        expr: coldfront_published_unhealthy == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Other engines do not get the current rows of {{ $labels.table }}; coldfront.published_tables shows the cause"
          runbook: a-published-table-is-not-refreshed
      - alert: ColdfrontArchiverFails
        expr: coldfront_archiver_failed == 1 or increase(coldfront_archiver_failures_total{table=""}[15m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The archiver is failing{{ with $labels.table }} on {{ . }}{{ end }}; `coldfront-archiver status` shows the cause"
          runbook: the-archiver-fails-or-lags
      - alert: ColdfrontArchiveLag
        expr: coldfront_archiver_lag_seconds > 2 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.table }} is overdue for archiving by {{ $value | humanizeDuration }}"
          runbook: the-archiver-fails-or-lags
      - alert: ColdfrontArchiverIdle
        expr: time() - coldfront_archiver_last_success_timestamp_seconds > 2 * 86400
        for: 1h
        labels:
          severity: critical
        annotations:
          summary: "No pass over {{ $labels.table }} has succeeded for {{ $value | humanizeDuration }}; it may run out of partitions for new rows"
          runbook: the-archiver-fails-or-lags
      - alert: ColdfrontCompactorFails
        expr: coldfront_compactor_failed == 1 or increase(coldfront_compactor_failures_total{table=""}[15m]) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The compactor is failing{{ with $labels.table }} on {{ . }}{{ end }}{{ with $labels.task }}, task {{ . }}{{ end }}"
          runbook: the-compactor-fails
      - alert: ColdfrontDamagedFiles
        # The first series comes from each server, including standbys, and the second from the primary's records.
        expr: max without (task) (coldfront_damaged_files or coldfront_compactor_damaged_files) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} files of {{ $labels.table }} are missing or damaged"
          runbook: files-are-missing-or-damaged
      - alert: ColdfrontCompactorIdle
        # Automatic maintenance visits an unchanged table once a day.
        expr: time() - coldfront_compactor_last_success_timestamp_seconds{task="compact"} > 2 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.table }} has not been compacted for {{ $value | humanizeDuration }}"
          runbook: the-compactor-fails
