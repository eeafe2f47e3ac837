# Each alert is silent shortly before it is due, and then fires. Run: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: coordinator_is_leader{job="platform-coordinator",instance="one:7477"}
        values: 1x9 stale
      - series: up{job="platform-coordinator",instance="one:7477"}
        values: 1x9 0x30
    alert_rule_test:
      - {alertname: PlatformNoLeader, eval_time: 10m, exp_alerts: []}
      - alertname: PlatformNoLeader
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, job: "platform-coordinator"}
            exp_annotations:
              summary: "No coordinator is the leader"
              runbook: docs/monitoring.md#platformnoleader

  - interval: 1m
    input_series:
      - series: up{job="platform-coordinator",instance="one:7477"}
        values: 1x9 0x30
      - series: up{job="other"}
        values: 0x40
    alert_rule_test:
      - {alertname: PlatformTargetDown, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformTargetDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, job: "platform-coordinator", instance: "one:7477"}
            exp_annotations:
              summary: "Prometheus cannot scrape one:7477"
              runbook: docs/monitoring.md#platformtargetdown

  - interval: 1m
    input_series:
      - series: coordinator_member_up{instance="one:7477",member="3"}
        values: 1x9 0 0 stale
      - series: coordinator_member_up{instance="two:7477",member="3"}
        values: _x12 0x20
    alert_rule_test:
      - {alertname: PlatformCoordinatorUnreachable, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformCoordinatorUnreachable
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, member: "3"}
            exp_annotations:
              summary: "The leader cannot reach coordinator 3"
              runbook: docs/monitoring.md#platformcoordinatorunreachable

  - interval: 1m
    input_series:
      - series: coordinator_raft_term{instance="one:7477"}
        values: 1x9 2+1x20
    alert_rule_test:
      - {alertname: PlatformLeaderFlapping, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformLeaderFlapping
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The coordinators keep electing new leaders"
              runbook: docs/monitoring.md#platformleaderflapping

  - interval: 1m
    input_series:
      - series: coordinator_replication_lag_entries{member="2"}
        values: 3x9 5000x30
      - series: coordinator_member_up{member="2"}
        values: 1x40
      - series: coordinator_replication_lag_entries{member="3"}
        values: 9000x40
      - series: coordinator_member_up{member="3"}
        values: 0x40
    alert_rule_test:
      - {alertname: PlatformReplicationLag, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformReplicationLag
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, member: "2"}
            exp_annotations:
              summary: "Coordinator 2 is behind the leader"
              runbook: docs/monitoring.md#platformreplicationlag

  - interval: 1m
    input_series:
      - series: coordinator_requests_total{status="200"}
        values: 0+100x40
      - series: coordinator_requests_total{status="404"}
        values: 0+100x40
      - series: coordinator_requests_total{status="503"}
        values: 0x9 100+100x30
    alert_rule_test:
      - {alertname: PlatformApiErrors, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformApiErrors
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "More than 5% of API requests fail"
              runbook: docs/monitoring.md#platformapierrors

  - interval: 1m
    input_series:
      - series: coordinator_request_duration_seconds_bucket{method="POST",route="/v1/runs",le="2.5"}
        values: 0+10x9 90x30
      - series: coordinator_request_duration_seconds_bucket{method="POST",route="/v1/runs",le="5"}
        values: 0+10x40
      - series: coordinator_request_duration_seconds_bucket{method="POST",route="/v1/runs",le="+Inf"}
        values: 0+10x40
    alert_rule_test:
      - {alertname: PlatformSlowSubmissions, eval_time: 20m, exp_alerts: []}
      - alertname: PlatformSlowSubmissions
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Submitting a run takes more than 2.5 seconds"
              runbook: docs/monitoring.md#platformslowsubmissions

  - interval: 1m
    input_series:
      - series: coordinator_sso_refresh_failures_total{instance="one:7477"}
        values: 0x9 1+1x130
    alert_rule_test:
      - {alertname: PlatformSsoRefreshFailing, eval_time: 129m, exp_alerts: []}
      - alertname: PlatformSsoRefreshFailing
        eval_time: 130m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The identity provider does not confirm some accounts"
              runbook: docs/monitoring.md#platformssorefreshfailing

  - interval: 1m
    input_series:
      - series: coordinator_disk_usable_bytes{instance="one:7477"}
        values: 5e10x9 9e9x30
      - series: coordinator_disk_size_bytes{instance="one:7477"}
        values: 1e11x40
    alert_rule_test:
      - {alertname: PlatformDiskLow, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformDiskLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "one:7477"}
            exp_annotations:
              summary: "Less than 10% of the disk of one:7477 is usable"
              runbook: docs/monitoring.md#platformdisklow

  - interval: 1m
    input_series:
      - series: coordinator_disk_usable_bytes{instance="one:7477"}
        values: 5e10x9 0x30
    alert_rule_test:
      - {alertname: PlatformDiskFull, eval_time: 10m, exp_alerts: []}
      - alertname: PlatformDiskFull
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "one:7477"}
            exp_annotations:
              summary: "The disk of one:7477 is full"
              runbook: docs/monitoring.md#platformdiskfull

  - interval: 1m
    input_series:
      - series: coordinator_database_up{instance="one:7477"}
        values: 1x9 0x30
    alert_rule_test:
      - {alertname: PlatformDatabaseDown, eval_time: 12m, exp_alerts: []}
      - alertname: PlatformDatabaseDown
        eval_time: 13m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "one:7477"}
            exp_annotations:
              summary: "one:7477 cannot query its database"
              runbook: docs/monitoring.md#platformdatabasedown

  - interval: 1m
    input_series:
      - series: coordinator_outbox_records{instance="one:7477"}
        values: 2x9 500x30
      - series: coordinator_is_leader{instance="one:7477"}
        values: 1x40
      - series: coordinator_outbox_records{instance="two:7477"}
        values: 900x40
    alert_rule_test:
      - {alertname: PlatformExportBacklog, eval_time: 24m, exp_alerts: []}
      - alertname: PlatformExportBacklog
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Ledger and audit records do not reach the database"
              runbook: docs/monitoring.md#platformexportbacklog

  - interval: 1m
    input_series:
      - series: coordinator_bucket_up{instance="one:7477"}
        values: 1x9 0x30
    alert_rule_test:
      - {alertname: PlatformBucketDown, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformBucketDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "one:7477"}
            exp_annotations:
              summary: "one:7477 cannot use the bucket"
              runbook: docs/monitoring.md#platformbucketdown

  - interval: 1m
    input_series:
      - series: coordinator_files_under_replicated{instance="one:7477"}
        values: 0x9 7x40
    alert_rule_test:
      - {alertname: PlatformFilesUnderReplicated, eval_time: 39m, exp_alerts: []}
      - alertname: PlatformFilesUnderReplicated
        eval_time: 40m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Some files are not on every coordinator"
              runbook: docs/monitoring.md#platformfilesunderreplicated

  - interval: 1m
    input_series:
      - series: coordinator_files_unavailable{instance="one:7477"}
        values: 0x9 7x30
      - series: coordinator_files_unavailable{instance="two:7477"}
        values: 7x40
    alert_rule_test:
      - {alertname: PlatformFilesUnavailable, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformFilesUnavailable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Some files have no reachable copy"
              runbook: docs/monitoring.md#platformfilesunavailable

  - interval: 1m
    input_series:
      - series: coordinator_node_lost{node="node-7"}
        values: 0x9 1x30
      - series: coordinator_node_lost{node="retired"}
        values: 1x40
      - series: coordinator_node_cordoned{node="retired"}
        values: 1x40
    alert_rule_test:
      - {alertname: PlatformNodeLost, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformNodeLost
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, node: "node-7"}
            exp_annotations:
              summary: "Node node-7 is lost"
              runbook: docs/monitoring.md#platformnodelost

  - interval: 1m
    input_series:
      - series: coordinator_node_faults{node="node-7"}
        values: 0x9 1x30
    alert_rule_test:
      - {alertname: PlatformNodeFault, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformNodeFault
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, node: "node-7"}
            exp_annotations:
              summary: "A fault keeps runs off node node-7 or one of its GPUs"
              runbook: docs/monitoring.md#platformnodefault

  - interval: 1m
    input_series:
      - series: platform_node_disk_free_bytes{hostname="node-7"}
        values: 1e11x9 1e9x30
    alert_rule_test:
      - {alertname: PlatformNodeDiskLow, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformNodeDiskLow
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, hostname: "node-7"}
            exp_annotations:
              summary: "Node node-7 has less than 10 GiB of free disk space"
              runbook: docs/monitoring.md#platformnodedisklow

  - interval: 1m
    input_series:
      - series: coordinator_gpus_schedulable{pool="a100"}
        values: 16x9 4x30
      - series: coordinator_gpus{pool="a100"}
        values: 16x40
      - series: coordinator_gpus_schedulable{pool="cpu"}
        values: 0x40
      - series: coordinator_gpus{pool="cpu"}
        values: 0x40
    alert_rule_test:
      - {alertname: PlatformPoolDegraded, eval_time: 24m, exp_alerts: []}
      - alertname: PlatformPoolDegraded
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, pool: "a100"}
            exp_annotations:
              summary: "Most GPUs of pool a100 accept no runs"
              runbook: docs/monitoring.md#platformpooldegraded

  - interval: 1m
    input_series:
      - series: coordinator_queue_longest_wait_seconds{pool="a100"}
        values: 600x9 90000x30
    alert_rule_test:
      - {alertname: PlatformLongQueueWait, eval_time: 24m, exp_alerts: []}
      - alertname: PlatformLongQueueWait
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning, pool: "a100"}
            exp_annotations:
              summary: "A run has waited for more than a day in pool a100"
              runbook: docs/monitoring.md#platformlongqueuewait

  - interval: 1m
    input_series:
      - series: gateway_coordinator_up{instance="models:9401"}
        values: 1x9 0x30
    alert_rule_test:
      - {alertname: PlatformGatewayDisconnected, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformGatewayDisconnected
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "models:9401"}
            exp_annotations:
              summary: "Gateway models:9401 gets no routes from the coordinators"
              runbook: docs/monitoring.md#platformgatewaydisconnected

  - interval: 1m
    input_series:
      - series: gateway_refused_total{instance="models:9401",status="503"}
        values: 0x9 60+60x30
      - series: gateway_refused_total{instance="models:9401",status="401"}
        values: 0+600x40
    alert_rule_test:
      - {alertname: PlatformGatewayErrors, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformGatewayErrors
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "models:9401"}
            exp_annotations:
              summary: "Gateway models:9401 cannot get responses from replicas"
              runbook: docs/monitoring.md#platformgatewayerrors

  - interval: 1m
    input_series:
      - series: gateway_requests_total{model="fraud",status="200"}
        values: 0+100x40
      - series: gateway_requests_total{model="fraud",status="500"}
        values: 0x9 100+100x30
    alert_rule_test:
      - {alertname: PlatformModelErrors, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformModelErrors
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, model: "fraud"}
            exp_annotations:
              summary: "More than 5% of requests to fraud fail"
              runbook: docs/monitoring.md#platformmodelerrors

  - interval: 1m
    input_series:
      - series: platform_certificate_expiry_timestamp_seconds{instance="one:7477",certificate="public"}
        values: 1210200x40
      - series: platform_certificate_expiry_timestamp_seconds{instance="one:7477",certificate="cluster"}
        values: 86400x40
    alert_rule_test:
      - {alertname: PlatformCertificateExpiring, eval_time: 10m, exp_alerts: []}
      - alertname: PlatformCertificateExpiring
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, instance: "one:7477", certificate: "public"}
            exp_annotations:
              summary: "The public certificate of one:7477 expires within 14 days"
              runbook: docs/monitoring.md#platformcertificateexpiring

  - interval: 1m
    input_series:
      - series: platform_certificate_expiry_timestamp_seconds{instance="one:7477",certificate="cluster"}
        values: 29400x40
    alert_rule_test:
      - {alertname: PlatformCertificateNotRenewed, eval_time: 20m, exp_alerts: []}
      - alertname: PlatformCertificateNotRenewed
        eval_time: 21m
        exp_alerts:
          - exp_labels: {severity: critical, instance: "one:7477", certificate: "cluster"}
            exp_annotations:
              summary: "The cluster certificate of one:7477 expires within 8 hours"
              runbook: docs/monitoring.md#platformcertificatenotrenewed

  - interval: 1m
    input_series:
      - series: coordinator_provisioner_up{instance="one:7477",pool="slurm"}
        values: 1x9 0 0 stale
      - series: coordinator_provisioner_up{instance="two:7477",pool="slurm"}
        values: _x12 0x20
      # A new leader has not heard from a working provisioner yet.
      - series: coordinator_provisioner_up{instance="two:7477",pool="kube"}
        values: _x12 0 1x19
    alert_rule_test:
      - {alertname: PlatformProvisionerDown, eval_time: 14m, exp_alerts: []}
      - alertname: PlatformProvisionerDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, pool: "slurm"}
            exp_annotations:
              summary: "Pool slurm has no working provisioner"
              runbook: docs/monitoring.md#platformprovisionerdown

  # Stopping the deployment ends the alert.
  - interval: 1m
    input_series:
      - series: coordinator_production_replicas_ready{instance="one:7477",tenant="nlp",model="churn"}
        values: 2x9 0x4 stale
      - series: coordinator_production_replicas_ready{instance="one:7477",tenant="nlp",model="ranker"}
        values: 1x20
    alert_rule_test:
      - {alertname: PlatformProductionDown, eval_time: 10m, exp_alerts: []}
      - alertname: PlatformProductionDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, tenant: "nlp", model: "churn"}
            exp_annotations:
              summary: "Deployment churn of nlp has no ready replica"
              runbook: docs/monitoring.md#platformproductiondown
      - {alertname: PlatformProductionDown, eval_time: 15m, exp_alerts: []}

  # Neither a failover nor a minute without replicas resets the timer.
  - interval: 1m
    input_series:
      - series: coordinator_production_replicas_ready{instance="one:7477",tenant="nlp",model="churn"}
        values: 2x9 1 0 stale
      - series: coordinator_production_replicas_desired{instance="one:7477",tenant="nlp",model="churn"}
        values: 2x11 stale
      - series: coordinator_production_replicas_ready{instance="two:7477",tenant="nlp",model="churn"}
        values: _x12 1x10 2x5
      - series: coordinator_production_replicas_desired{instance="two:7477",tenant="nlp",model="churn"}
        values: _x12 2x16
    alert_rule_test:
      - {alertname: PlatformProductionDegraded, eval_time: 19m, exp_alerts: []}
      - alertname: PlatformProductionDegraded
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: "nlp", model: "churn"}
            exp_annotations:
              summary: "Deployment churn of nlp lacks replicas"
              runbook: docs/monitoring.md#platformproductiondegraded
      - {alertname: PlatformProductionDegraded, eval_time: 23m, exp_alerts: []}
