# Prometheus alert rules for one cluster. docs/monitoring.md has the scrape configuration and the runbook.
#
# Rules on metrics that only the leader exports drop `instance`, so that a failover does not restart their timers.
groups:
  - name: platform-coordinators
    rules:
      - alert: PlatformNoLeader
        expr: max by (job) (coordinator_is_leader or up{job="platform-coordinator"} == 0) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No coordinator is the leader"
          runbook: docs/monitoring.md#platformnoleader

      - alert: PlatformTargetDown
        expr: up{job=~"platform-(coordinator|agent|gateway)"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook: docs/monitoring.md#platformtargetdown

      - alert: PlatformCoordinatorUnreachable
        expr: min by (job, member) (coordinator_member_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader cannot reach coordinator {{ $labels.member }}"
          runbook: docs/monitoring.md#platformcoordinatorunreachable

      - alert: PlatformLeaderFlapping
        expr: max by (job) (changes(coordinator_raft_term[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The coordinators keep electing new leaders"
          runbook: docs/monitoring.md#platformleaderflapping

      - alert: PlatformReplicationLag
        expr: max by (job, member) (coordinator_replication_lag_entries and coordinator_member_up == 1) > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Coordinator {{ $labels.member }} is behind the leader"
          runbook: docs/monitoring.md#platformreplicationlag

      - alert: PlatformApiErrors
        expr: |
          sum by (job) (rate(coordinator_requests_total{status=~"5.."}[5m]))
            / sum by (job) (rate(coordinator_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 5% of API requests fail"
          runbook: docs/monitoring.md#platformapierrors

      - alert: PlatformSlowSubmissions
        expr: |
          histogram_quantile(0.9, sum by (job, le) (
            rate(coordinator_request_duration_seconds_bucket{method="POST", route="/v1/runs"}[10m]))) > 2.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Submitting a run takes more than 2.5 seconds"
          runbook: docs/monitoring.md#platformslowsubmissions

      - alert: PlatformSsoRefreshFailing
        expr: sum by (job) (increase(coordinator_sso_refresh_failures_total[1h])) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "The identity provider does not confirm some accounts"
          runbook: docs/monitoring.md#platformssorefreshfailing

  - name: platform-storage
    rules:
      - alert: PlatformDiskLow
        expr: coordinator_disk_usable_bytes / coordinator_disk_size_bytes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than 10% of the disk of {{ $labels.instance }} is usable"
          runbook: docs/monitoring.md#platformdisklow

      - alert: PlatformDiskFull
        expr: coordinator_disk_usable_bytes < 64 * 1024 * 1024
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          runbook: docs/monitoring.md#platformdiskfull

      - alert: PlatformDatabaseDown
        expr: coordinator_database_up == 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot query its database"
          runbook: docs/monitoring.md#platformdatabasedown

      - alert: PlatformExportBacklog
        expr: max by (job) (coordinator_outbox_records and coordinator_is_leader == 1) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Ledger and audit records do not reach the database"
          runbook: docs/monitoring.md#platformexportbacklog

      - alert: PlatformBucketDown
        expr: coordinator_bucket_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use the bucket"
          runbook: docs/monitoring.md#platformbucketdown

      - alert: PlatformFilesUnderReplicated
        expr: min by (job) (coordinator_files_under_replicated) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Some files are not on every coordinator"
          runbook: docs/monitoring.md#platformfilesunderreplicated

      - alert: PlatformFilesUnavailable
        expr: min by (job) (coordinator_files_unavailable) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "Some files have no reachable copy"
          runbook: docs/monitoring.md#platformfilesunavailable

  - name: platform-nodes
    rules:
      - alert: PlatformNodeLost
        expr: max by (job, node) (coordinator_node_lost unless coordinator_node_cordoned == 1) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is lost"
          runbook: docs/monitoring.md#platformnodelost

      - alert: PlatformNodeFault
        expr: max by (job, node) (coordinator_node_faults unless coordinator_node_lost == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A fault keeps runs off node {{ $labels.node }} or one of its GPUs"
          runbook: docs/monitoring.md#platformnodefault

      - alert: PlatformNodeDiskLow
        expr: platform_node_disk_free_bytes < 10 * 1024 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.hostname }} has less than 10 GiB of free disk space"
          runbook: docs/monitoring.md#platformnodedisklow

      - alert: PlatformPoolDegraded
        expr: max by (job, pool) (coordinator_gpus_schedulable / coordinator_gpus) < 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Most GPUs of pool {{ $labels.pool }} accept no runs"
          runbook: docs/monitoring.md#platformpooldegraded

      - alert: PlatformProvisionerDown
        expr: max by (job, pool) (coordinator_provisioner_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} has no working provisioner"
          runbook: docs/monitoring.md#platformprovisionerdown

      - alert: PlatformLongQueueWait
        expr: max by (job, pool) (coordinator_queue_longest_wait_seconds) > 24 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A run has waited for more than a day in pool {{ $labels.pool }}"
          runbook: docs/monitoring.md#platformlongqueuewait

  - name: platform-production
    rules:
      - alert: PlatformProductionDown
        expr: max by (job, tenant, model) (coordinator_production_replicas_ready) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Deployment {{ $labels.model }} of {{ $labels.tenant }} has no ready replica"
          runbook: docs/monitoring.md#platformproductiondown

      # Includes zero ready replicas, so that a crash loop does not reset the timer.
      - alert: PlatformProductionDegraded
        expr: |
          max by (job, tenant, model) (coordinator_production_replicas_ready)
            < max by (job, tenant, model) (coordinator_production_replicas_desired)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Deployment {{ $labels.model }} of {{ $labels.tenant }} lacks replicas"
          runbook: docs/monitoring.md#platformproductiondegraded

  - name: platform-gateways
    rules:
      - alert: PlatformGatewayDisconnected
        expr: gateway_coordinator_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Gateway {{ $labels.instance }} gets no routes from the coordinators"
          runbook: docs/monitoring.md#platformgatewaydisconnected

      - alert: PlatformGatewayErrors
        expr: sum by (job, instance) (rate(gateway_refused_total{status=~"5.."}[5m])) > 0.1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Gateway {{ $labels.instance }} cannot get responses from replicas"
          runbook: docs/monitoring.md#platformgatewayerrors

      - alert: PlatformModelErrors
        expr: |
          sum by (job, model) (rate(gateway_requests_total{status=~"5.."}[5m]))
            / sum by (job, model) (rate(gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 5% of requests to {{ $labels.model }} fail"
          runbook: docs/monitoring.md#platformmodelerrors

  - name: platform-certificates
    rules:
      - alert: PlatformCertificateExpiring
        expr: platform_certificate_expiry_timestamp_seconds{certificate!="cluster"} - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within 14 days"
          runbook: docs/monitoring.md#platformcertificateexpiring

      - alert: PlatformCertificateNotRenewed
        expr: platform_certificate_expiry_timestamp_seconds{certificate="cluster"} - time() < 8 * 3600
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The cluster certificate of {{ $labels.instance }} expires within 8 hours"
          runbook: docs/monitoring.md#platformcertificatenotrenewed
