# Alert rules for accel-dask. Each `runbook` annotation names a section of the documentation.
#
# If one Prometheus server scrapes several clusters, give their targets different values of the
# label `cluster` or `namespace`.
groups:
  # The conditions that `accel-dask status` reports. Every master exposes them. Each condition
  # matches exactly one of these rules.
  - name: accel-dask-conditions
    rules:
      - alert: AccelQueriesUnavailable
        expr: max by (cluster, namespace, code, subject) (accel_condition{severity="error", code!~"DATASET_NOT_SERVED"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.subject }} cannot serve some queries ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#accelqueriesunavailable

      - alert: AccelEtcdNoQuorum
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="ETCD_NO_QUORUM"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "etcd has no quorum. Nothing can be published or repaired, and queries run only for a limited time."
          runbook: docs/how-to/respond-to-alerts.md#acceletcdnoquorum

      - alert: AccelGracePeriod
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="DATASET_IN_GRACE_PERIOD"})
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.subject }} is served by hosts that cannot reach etcd, and only for a limited time."
          runbook: docs/how-to/respond-to-alerts.md#accelgraceperiod

      - alert: AccelWrongResult
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="WRONG_RESULT"})
        labels:
          severity: critical
        annotations:
          summary: "A cached result or rollup of {{ $labels.subject }} was wrong and has been disabled."
          runbook: docs/how-to/respond-to-alerts.md#accelwrongresult

      - alert: AccelEtcdMemberDown
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="ETCD_MEMBER_DOWN"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has failed."
          runbook: docs/how-to/respond-to-alerts.md#acceletcdmemberdown

      - alert: AccelLoadsBlocked
        expr: max by (cluster, namespace, code, subject) (accel_condition{code=~"NO_LEADER|HOST_DETACHED|HOST_DISK_FULL"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has a problem that affects loading ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#accelloadsblocked

      - alert: AccelGatewayMissing
        expr: max by (cluster, namespace, code, subject) (accel_condition{code=~"GATEWAY_LOST|GATEWAY_FROZEN|GATEWAY_UNREGISTERED"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is not registered ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#accelgatewaymissing

      - alert: AccelHostUnreachable
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="HOST_UNREACHABLE"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A gateway cannot reach {{ $labels.subject }}."
          runbook: docs/how-to/respond-to-alerts.md#accelhostunreachable

      - alert: AccelReplicasMissing
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="REPLICAS_MISSING"})
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has fewer replicas than it needs."
          runbook: docs/how-to/respond-to-alerts.md#accelreplicasmissing

      - alert: AccelCertificateProblem
        expr: max by (cluster, namespace, code, subject) (accel_condition{code=~"CERTIFICATE_EXPIRING|RELOAD_FAILED"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} has a problem with a certificate or token ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#accelcertificateproblem

      - alert: AccelDataStale
        expr: max by (cluster, namespace, code, subject) (accel_condition{code=~"PUBLISH_FAILED|PUBLISH_WAITING|PUBLISH_LATE|POLL_FAILED"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} is not receiving new data ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#acceldatastale

      - alert: AccelSnapshotRejected
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="SNAPSHOT_REJECTED"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A snapshot of {{ $labels.subject }} failed a check, so older data is served."
          runbook: docs/how-to/respond-to-alerts.md#accelsnapshotrejected

      # A dataset that has never been served is not an outage, so this alert does not page.
      - alert: AccelFirstPublishFailed
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="DATASET_NOT_SERVED"})
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The first publish of {{ $labels.subject }} failed."
          runbook: docs/how-to/respond-to-alerts.md#accelfirstpublishfailed

      - alert: AccelQueryLogFailing
        expr: max by (cluster, namespace, code, subject) (accel_condition{code="QUERY_LOG_FAILING"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} cannot write the query log, or has lost rows of it."
          runbook: docs/how-to/respond-to-alerts.md#accelquerylogfailing

      - alert: AccelOtherWarning
        expr: |-
          max by (cluster, namespace, code, subject) (accel_condition{
            severity="warning",
            code!~"ETCD_NO_QUORUM",
            code!~"DATASET_IN_GRACE_PERIOD",
            code!~"WRONG_RESULT",
            code!~"ETCD_MEMBER_DOWN",
            code!~"NO_LEADER|HOST_DETACHED|HOST_DISK_FULL",
            code!~"GATEWAY_LOST|GATEWAY_FROZEN|GATEWAY_UNREGISTERED",
            code!~"HOST_UNREACHABLE",
            code!~"REPLICAS_MISSING",
            code!~"SNAPSHOT_REJECTED",
            code!~"QUERY_LOG_FAILING",
            code!~"CERTIFICATE_EXPIRING|RELOAD_FAILED",
            code!~"PUBLISH_FAILED|PUBLISH_WAITING|PUBLISH_LATE|POLL_FAILED"
          })
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.subject }} needs attention ({{ $labels.code }})."
          runbook: docs/how-to/respond-to-alerts.md#accelotherwarning

  # Each process reports these metrics itself, so they do not depend on etcd or on a leader.
  - name: accel-dask-processes
    rules:
      - alert: AccelNoMasterMetrics
        expr: absent(accel_master_is_leader)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No master is being scraped, so most other alerts cannot fire."
          runbook: docs/how-to/respond-to-alerts.md#accelnomastermetrics

      - alert: AccelServingEndsSoon
        expr: accel_gateway_serving_seconds_left < 1200 and ignoring (role) accel_metastore_silence_seconds > 30
        labels:
          severity: critical
        annotations:
          summary: "The gateway at {{ $labels.instance }} cannot reach etcd, and stops serving in {{ $value | humanizeDuration }}."
          runbook: docs/how-to/respond-to-alerts.md#accelservingendssoon

      - alert: AccelProcessDown
        expr: up{job=~".*accel.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
          runbook: docs/how-to/respond-to-alerts.md#accelprocessdown

      - alert: AccelProcessNotReady
        expr: accel_ready == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.role }} at {{ $labels.instance }} is not ready."
          runbook: docs/how-to/respond-to-alerts.md#accelprocessnotready

      - alert: AccelMetastoreContactLost
        expr: accel_metastore_silence_seconds > 30
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.role }} at {{ $labels.instance }} cannot reach etcd."
          runbook: docs/how-to/respond-to-alerts.md#accelmetastorecontactlost

      - alert: AccelInvariantViolated
        # The second condition matches a violation that precedes the first scrape of a process.
        expr: |-
          increase(accel_invariant_violations_total[1h]) > 0
          or (accel_invariant_violations_total > 0 unless accel_invariant_violations_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: "An internal check failed in the {{ $labels.role }} at {{ $labels.instance }}."
          runbook: docs/how-to/respond-to-alerts.md#accelinvariantviolated

      - alert: AccelQueriesRejected
        expr: |-
          sum by (cluster, namespace, tenant) (rate(accel_gateway_shed_total[5m]))
          / sum by (cluster, namespace, tenant) (rate(accel_gateway_queries_total[5m])) > 0.05
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "More than 5% of the queries of tenant {{ $labels.tenant }} are rejected at its concurrency limit."
          runbook: docs/how-to/respond-to-alerts.md#accelqueriesrejected
