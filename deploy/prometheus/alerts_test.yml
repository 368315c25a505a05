# Run with: promtool test rules deploy/prometheus/alerts_test.yml
rule_files:
  - alerts.yml
evaluation_interval: 1m
tests:
  - name: an error that two masters report is one alert
    interval: 1m
    input_series:
      - series: accel_condition{code="DATASET_UNREACHABLE", severity="error", subject="acme.orders", instance="m1"}
        values: 1x45
      - series: accel_condition{code="DATASET_UNREACHABLE", severity="error", subject="acme.orders", instance="m2"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelQueriesUnavailable, eval_time: 0m, exp_alerts: [] }
      - alertname: AccelQueriesUnavailable
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "critical", code: "DATASET_UNREACHABLE", subject: "acme.orders" }
            exp_annotations:
              summary: "acme.orders cannot serve some queries (DATASET_UNREACHABLE)."
              runbook: docs/how-to/respond-to-alerts.md#accelqueriesunavailable
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: etcd loses its quorum
    interval: 1m
    input_series:
      - series: accel_condition{code="ETCD_NO_QUORUM", severity="warning", subject="etcd", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelEtcdNoQuorum, eval_time: 0m, exp_alerts: [] }
      - alertname: AccelEtcdNoQuorum
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "critical", code: "ETCD_NO_QUORUM", subject: "etcd" }
            exp_annotations:
              summary: "etcd has no quorum. Nothing can be published or repaired, and queries run only for a limited time."
              runbook: docs/how-to/respond-to-alerts.md#acceletcdnoquorum
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: hosts are cut off from etcd
    interval: 1m
    input_series:
      - series: accel_condition{code="DATASET_IN_GRACE_PERIOD", severity="warning", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelGracePeriod, eval_time: 0m, exp_alerts: [] }
      - alertname: AccelGracePeriod
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "critical", code: "DATASET_IN_GRACE_PERIOD", subject: "acme.orders" }
            exp_annotations:
              summary: "acme.orders is served by hosts that cannot reach etcd, and only for a limited time."
              runbook: docs/how-to/respond-to-alerts.md#accelgraceperiod
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a rollup gives a wrong result
    interval: 1m
    input_series:
      - series: accel_condition{code="WRONG_RESULT", severity="warning", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - alertname: AccelWrongResult
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: "critical", code: "WRONG_RESULT", subject: "acme.orders" }
            exp_annotations:
              summary: "A cached result or rollup of acme.orders was wrong and has been disabled."
              runbook: docs/how-to/respond-to-alerts.md#accelwrongresult
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: the query log cannot be written
    interval: 1m
    input_series:
      - series: accel_condition{code="QUERY_LOG_FAILING", severity="warning", subject="gateway-1", instance="m1"}
        values: 1x45
    alert_rule_test:
      - alertname: AccelQueryLogFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "QUERY_LOG_FAILING", subject: "gateway-1" }
            exp_annotations:
              summary: "gateway-1 cannot write the query log, or has lost rows of it."
              runbook: docs/how-to/respond-to-alerts.md#accelquerylogfailing
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: one etcd member fails
    interval: 1m
    input_series:
      - series: accel_condition{code="ETCD_MEMBER_DOWN", severity="warning", subject="etcd member m3:2379", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelEtcdMemberDown, eval_time: 4m, exp_alerts: [] }
      - alertname: AccelEtcdMemberDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "ETCD_MEMBER_DOWN", subject: "etcd member m3:2379" }
            exp_annotations:
              summary: "etcd member m3:2379 has failed."
              runbook: docs/how-to/respond-to-alerts.md#acceletcdmemberdown
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: no master is elected
    interval: 1m
    input_series:
      - series: accel_condition{code="NO_LEADER", severity="warning", subject="the cluster", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelLoadsBlocked, eval_time: 1m, exp_alerts: [] }
      - alertname: AccelLoadsBlocked
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "NO_LEADER", subject: "the cluster" }
            exp_annotations:
              summary: "the cluster has a problem that affects loading (NO_LEADER)."
              runbook: docs/how-to/respond-to-alerts.md#accelloadsblocked
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a gateway is cut off from etcd
    interval: 1m
    input_series:
      - series: accel_condition{code="GATEWAY_UNREGISTERED", severity="warning", subject="gateway grpc://g1:31337", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelGatewayMissing, eval_time: 1m, exp_alerts: [] }
      - alertname: AccelGatewayMissing
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "GATEWAY_UNREGISTERED", subject: "gateway grpc://g1:31337" }
            exp_annotations:
              summary: "gateway grpc://g1:31337 is not registered (GATEWAY_UNREGISTERED)."
              runbook: docs/how-to/respond-to-alerts.md#accelgatewaymissing
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a firewall blocks one host
    interval: 1m
    input_series:
      - series: accel_condition{code="HOST_UNREACHABLE", severity="warning", subject="host h1", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelHostUnreachable, eval_time: 1m, exp_alerts: [] }
      - alertname: AccelHostUnreachable
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "HOST_UNREACHABLE", subject: "host h1" }
            exp_annotations:
              summary: "A gateway cannot reach host h1."
              runbook: docs/how-to/respond-to-alerts.md#accelhostunreachable
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: one of two hosts is left
    interval: 1m
    input_series:
      - series: accel_condition{code="REPLICAS_MISSING", severity="warning", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelReplicasMissing, eval_time: 14m, exp_alerts: [] }
      - alertname: AccelReplicasMissing
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "REPLICAS_MISSING", subject: "acme.orders" }
            exp_annotations:
              summary: "acme.orders has fewer replicas than it needs."
              runbook: docs/how-to/respond-to-alerts.md#accelreplicasmissing
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a source cannot be polled
    interval: 1m
    input_series:
      - series: accel_condition{code="POLL_FAILED", severity="warning", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelDataStale, eval_time: 9m, exp_alerts: [] }
      - alertname: AccelDataStale
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "POLL_FAILED", subject: "acme.orders" }
            exp_annotations:
              summary: "acme.orders is not receiving new data (POLL_FAILED)."
              runbook: docs/how-to/respond-to-alerts.md#acceldatastale
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a snapshot fails a check
    interval: 1m
    input_series:
      - series: accel_condition{code="SNAPSHOT_REJECTED", severity="warning", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelSnapshotRejected, eval_time: 1m, exp_alerts: [] }
      - alertname: AccelSnapshotRejected
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "SNAPSHOT_REJECTED", subject: "acme.orders" }
            exp_annotations:
              summary: "A snapshot of acme.orders failed a check, so older data is served."
              runbook: docs/how-to/respond-to-alerts.md#accelsnapshotrejected
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a failed first publish does not page
    interval: 1m
    input_series:
      - series: accel_condition{code="DATASET_NOT_SERVED", severity="error", subject="acme.orders", instance="m1"}
        values: 1x45
    alert_rule_test:
      - alertname: AccelFirstPublishFailed
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "DATASET_NOT_SERVED", subject: "acme.orders" }
            exp_annotations:
              summary: "The first publish of acme.orders failed."
              runbook: docs/how-to/respond-to-alerts.md#accelfirstpublishfailed
      - { alertname: AccelQueriesUnavailable, eval_time: 40m, exp_alerts: [] }

  - name: a certificate expires soon
    interval: 1m
    input_series:
      - series: accel_condition{code="CERTIFICATE_EXPIRING", severity="warning", subject="host h1", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelCertificateProblem, eval_time: 9m, exp_alerts: [] }
      - alertname: AccelCertificateProblem
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "CERTIFICATE_EXPIRING", subject: "host h1" }
            exp_annotations:
              summary: "host h1 has a problem with a certificate or token (CERTIFICATE_EXPIRING)."
              runbook: docs/how-to/respond-to-alerts.md#accelcertificateproblem
      - { alertname: AccelOtherWarning, eval_time: 40m, exp_alerts: [] }

  - name: a warning has no alert of its own
    interval: 1m
    input_series:
      - series: accel_condition{code="ABOVE_QUOTA", severity="warning", subject="tenant acme", instance="m1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelOtherWarning, eval_time: 29m, exp_alerts: [] }
      - alertname: AccelOtherWarning
        eval_time: 32m
        exp_alerts:
          - exp_labels: { severity: "warning", code: "ABOVE_QUOTA", subject: "tenant acme" }
            exp_annotations:
              summary: "tenant acme needs attention (ABOVE_QUOTA)."
              runbook: docs/how-to/respond-to-alerts.md#accelotherwarning
      - { alertname: AccelQueriesUnavailable, eval_time: 40m, exp_alerts: [] }

  - name: only gateways are scraped
    interval: 1m
    input_series:
      - series: accel_ready{role="gateway", instance="g1"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelNoMasterMetrics, eval_time: 1m, exp_alerts: [] }
      - alertname: AccelNoMasterMetrics
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: "critical" }
            exp_annotations:
              summary: "No master is being scraped, so most other alerts cannot fire."
              runbook: docs/how-to/respond-to-alerts.md#accelnomastermetrics

  - name: a host is down
    interval: 1m
    input_series:
      - series: up{job="accel-dask", instance="h1"}
        values: 0x45
      - series: up{job="other", instance="x"}
        values: 0x45
    alert_rule_test:
      - { alertname: AccelProcessDown, eval_time: 4m, exp_alerts: [] }
      - alertname: AccelProcessDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: "warning", job: "accel-dask", instance: "h1" }
            exp_annotations:
              summary: "h1 cannot be scraped."
              runbook: docs/how-to/respond-to-alerts.md#accelprocessdown

  - name: a host does not catch up
    interval: 1m
    input_series:
      - series: accel_ready{role="host", instance="h1"}
        values: 0x45
      - series: accel_ready{role="host", instance="h2"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelProcessNotReady, eval_time: 14m, exp_alerts: [] }
      - alertname: AccelProcessNotReady
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: "warning", role: "host", instance: "h1" }
            exp_annotations:
              summary: "The host at h1 is not ready."
              runbook: docs/how-to/respond-to-alerts.md#accelprocessnotready

  - name: one gateway cannot reach etcd
    interval: 1m
    input_series:
      - series: accel_metastore_silence_seconds{role="gateway", instance="g1"}
        values: 1+60x45
      - series: accel_metastore_silence_seconds{role="gateway", instance="g2"}
        values: 1x45
    alert_rule_test:
      - { alertname: AccelMetastoreContactLost, eval_time: 0m, exp_alerts: [] }
      - alertname: AccelMetastoreContactLost
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: "warning", role: "gateway", instance: "g1" }
            exp_annotations:
              summary: "The gateway at g1 cannot reach etcd."
              runbook: docs/how-to/respond-to-alerts.md#accelmetastorecontactlost

  - name: a gateway is about to stop serving
    interval: 1m
    input_series:
      - series: accel_metastore_silence_seconds{role="gateway", instance="g1"}
        values: 0+60x60
      - series: accel_gateway_serving_seconds_left{instance="g1"}
        values: 3600-60x60
      # This gateway has a short limit, but is in contact with etcd.
      - series: accel_metastore_silence_seconds{role="gateway", instance="g2"}
        values: 1x60
      - series: accel_gateway_serving_seconds_left{instance="g2"}
        values: 299x60
    alert_rule_test:
      - { alertname: AccelServingEndsSoon, eval_time: 39m, exp_alerts: [] }
      - alertname: AccelServingEndsSoon
        eval_time: 41m
        exp_alerts:
          - exp_labels: { severity: "critical", instance: "g1" }
            exp_annotations:
              summary: "The gateway at g1 cannot reach etcd, and stops serving in 19m 0s."
              runbook: docs/how-to/respond-to-alerts.md#accelservingendssoon

  - name: one tenant is above its concurrency limit
    interval: 1m
    input_series:
      - series: accel_gateway_shed_total{tenant="acme"}
        values: 0+10x45
      - series: accel_gateway_queries_total{tenant="acme"}
        values: 0+100x45
      - series: accel_gateway_shed_total{tenant="rival"}
        values: 0+1x45
      - series: accel_gateway_queries_total{tenant="rival"}
        values: 0+100x45
    alert_rule_test:
      - { alertname: AccelQueriesRejected, eval_time: 14m, exp_alerts: [] }
      - alertname: AccelQueriesRejected
        eval_time: 17m
        exp_alerts:
          - exp_labels: { severity: "warning", tenant: "acme" }
            exp_annotations:
              summary: "More than 5% of the queries of tenant acme are rejected at its concurrency limit."
              runbook: docs/how-to/respond-to-alerts.md#accelqueriesrejected

  - name: an internal check fails once in a gateway, and before the first scrape in a host
    interval: 1m
    input_series:
      - series: accel_invariant_violations_total{role="gateway", instance="g1"}
        values: 0x69 1x80
      - series: accel_invariant_violations_total{role="host", instance="h1"}
        values: 1x150
    alert_rule_test:
      - alertname: AccelInvariantViolated
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: "warning", role: "host", instance: "h1" }
            exp_annotations:
              summary: "An internal check failed in the host at h1."
              runbook: docs/how-to/respond-to-alerts.md#accelinvariantviolated
      - alertname: AccelInvariantViolated
        eval_time: 72m
        exp_alerts:
          - exp_labels: { severity: "warning", role: "gateway", instance: "g1" }
            exp_annotations:
              summary: "An internal check failed in the gateway at g1."
              runbook: docs/how-to/respond-to-alerts.md#accelinvariantviolated
      - { alertname: AccelInvariantViolated, eval_time: 140m, exp_alerts: [] }

  - name: a rolling restart raises no alert
    interval: 1m
    input_series:
      - series: accel_master_is_leader{instance="m1"}
        values: 1x45
      - series: accel_condition{code="REPLICAS_MISSING", severity="warning", subject="acme.orders"}
        values: _ 1x9 stale
      - series: accel_condition{code="NO_LEADER", severity="warning", subject="the cluster"}
        values: _ 1 stale
      - series: accel_ready{role="host", instance="h1"}
        values: 1 0x9 1x30
      - series: up{job="accel-dask", instance="h1"}
        values: 1 0 0 1x40
    promql_expr_test:
      - expr: count_over_time(ALERTS{alertstate="firing"}[45m])
        eval_time: 45m
        exp_samples: []
