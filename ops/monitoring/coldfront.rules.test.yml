# promtool test rules ops/monitoring/coldfront.rules.test.yml
rule_files: [coldfront.rules.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="coldfront", instance="a:9190"}'
        values: "1 1 0x10"
      - series: 'coldfront_gateway_commits_total{instance="a:9190", outcome="unknown"}'
        values: "0x5 1x20"
      - series: 'coldfront_archiver_lag_seconds{instance="a:9188", table="app.events"}'
        values: "200000x200"
      - series: 'coldfront_engine_statements_total{instance="a:9190", kind="query", outcome="08001"}'
        values: "0+1x30"
      - series: 'coldfront_engine_statements_total{instance="a:9190", kind="upkeep", outcome="42501"}'
        values: "0+1x30"
      - series: 'coldfront_engine_statements_total{instance="a:9190", kind="query", outcome="23514"}'
        values: "0+9x30"
      - series: 'coldfront_delta_oldest_timestamp_seconds{instance="a:9190", database="app", table="app.events"}'
        values: "0x9 600x30"
      - series: 'coldfront_delta_oldest_timestamp_seconds{instance="a:9190", database="app", table="app.orders"}'
        values: "0x40"
    alert_rule_test:
      - eval_time: 20m
        alertname: ColdfrontDrainsLag
      - eval_time: 30m
        alertname: ColdfrontDrainsLag
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9190", database: app, table: app.events}
            exp_annotations:
              summary: "app.events has had undrained rows for 20m 0s"
              runbook: rows-do-not-reach-the-lake
      - eval_time: 3m
        alertname: ColdfrontDown
      - eval_time: 5m
        alertname: ColdfrontDown
        exp_alerts:
          - exp_labels: {severity: critical, job: coldfront, instance: "a:9190"}
            exp_annotations:
              summary: "a:9190 is not responding: the engine, the archiver or the compactor is not running"
              runbook: a-program-is-down
      - eval_time: 4m
        alertname: ColdfrontCommitInDoubt
      - eval_time: 8m
        alertname: ColdfrontCommitInDoubt
        exp_alerts:
          - exp_labels: {severity: critical, outcome: unknown, instance: "a:9190"}
            exp_annotations:
              summary: "The outcome of a catalog commit is unknown (SQLSTATE 08007); check the affected table"
              runbook: a-commit-in-doubt
      - eval_time: 61m
        alertname: ColdfrontArchiveLag
        exp_alerts:
          - exp_labels: {severity: warning, instance: "a:9188", table: app.events}
            exp_annotations:
              summary: "app.events is overdue for archiving by 2d 7h 33m 20s"
              runbook: the-archiver-fails-or-lags
      - eval_time: 10m
        alertname: ColdfrontLakeFails
        exp_alerts:
          - exp_labels: {severity: critical, instance: "a:9190", outcome: "08001"}
            exp_annotations:
              summary: "Statements on cold tables are failing with SQLSTATE 08001"
              runbook: statements-on-cold-tables-fail
  - interval: 1m
    input_series:
      - series: 'coldfront_compactor_damaged_files{table="app.events"}'
        values: "0 0 2 2"
      - series: 'coldfront_damaged_files{instance="standby", table="app.events"}'
        values: "0 0 1 1"
    alert_rule_test:
      - eval_time: 1m
        alertname: ColdfrontDamagedFiles
      - eval_time: 3m
        alertname: ColdfrontDamagedFiles
        exp_alerts:
          - exp_labels: {severity: critical, instance: standby, table: app.events}
            exp_annotations:
              summary: "1 files of app.events are missing or damaged"
              runbook: files-are-missing-or-damaged
          - exp_labels: {severity: critical, table: app.events}
            exp_annotations:
              summary: "2 files of app.events are missing or damaged"
              runbook: files-are-missing-or-damaged
  # Neither a daily visit that comes late nor a failure that the next pass repairs is worth an alert.
  - interval: 5m
    input_series:
      - series: 'coldfront_compactor_last_success_timestamp_seconds{table="app.events", task="compact"}'
        values: "0x320"
      - series: 'coldfront_archiver_failed{table="app.events"}'
        values: "0 1 1 1 0x10"
      - series: 'coldfront_archiver_failures_total{table="app.events"}'
        values: "0 1x14"
    alert_rule_test:
      - eval_time: 26h
        alertname: ColdfrontCompactorIdle
      - eval_time: 19m
        alertname: ColdfrontArchiverFails
      - eval_time: 40m
        alertname: ColdfrontArchiverFails
  # One failed check raises no alert, and a healthy result that is not renewed raises one.
  - interval: 5m
    input_series:
      - series: 'coldfront_status_check_errors{database="broken"}'
        values: "0 1x10"
      - series: 'coldfront_status_check_errors{database="app"}'
        values: "0 0 0 0 1 0x6"
      - series: 'coldfront_status_due_timestamp_seconds{database="broken"}'
        values: "300+300x10"
      - series: 'coldfront_status_due_timestamp_seconds{database="stuck"}'
        values: "300x10"
    alert_rule_test:
      - eval_time: 24m
        alertname: ColdfrontCheckFails
        exp_alerts:
          - exp_labels: {severity: critical, database: broken}
            exp_annotations:
              summary: "coldfront.check() reports errors in database broken"
              runbook: the-check-reports-errors
      - eval_time: 35m
        alertname: ColdfrontStatusStale
        exp_alerts:
          - exp_labels: {severity: warning, database: stuck}
            exp_annotations:
              summary: "The status of database stuck is out of date, so new problems may not show"
              runbook: the-status-is-out-of-date
  # One failed refresh raises no alert, and neither does a table that has been unpublished since.
  - interval: 5m
    input_series:
      - series: 'coldfront_published_unhealthy{database="app", table="app.events"}'
        values: "0 1x10"
      - series: 'coldfront_published_unhealthy{database="app", table="app.orders"}'
        values: "0 0 0 0 1 0x6"
      - series: 'coldfront_published_unhealthy{database="app", table="app.daily"}'
        values: "1 1 1 stale"
    alert_rule_test:
      - eval_time: 14m
        alertname: ColdfrontPublicationFails
      - eval_time: 24m
        alertname: ColdfrontPublicationFails
        exp_alerts:
          - exp_labels: {severity: warning, database: app, table: app.events}
            exp_annotations:
              summary: "Other engines do not get the current rows of app.events; coldfront.published_tables shows the cause"
              runbook: a-published-table-is-not-refreshed
