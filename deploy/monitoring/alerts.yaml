# Prometheus alert rules for one Writ cluster, scraped as the job `writ`. docs/guides/monitoring.md has a runbook entry for each.
groups:
  - name: writ
    rules:
      - alert: WritTargetDown
        expr: up{job="writ"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/guides/monitoring.md#writtargetdown

      - alert: WritNoLeader
        expr: max(writ_control_plane_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The control plane has no leader, so nobody can log in or approve."
          runbook: docs/guides/monitoring.md#writnoleader

      - alert: WritVoterSilent
        expr: max(writ_control_plane_voters_silent) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Control plane voters that do not answer the leader: {{ $value }}."
          runbook: docs/guides/monitoring.md#writvotersilent

      - alert: WritNodeAway
        expr: max by (kind, environment) (writ_control_plane_nodes{state="away"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes of kind {{ $labels.kind }} that are not connected to the control plane: {{ $value }}."
          runbook: docs/guides/monitoring.md#writnodeaway

      - alert: WritNodeBehind
        expr: max by (kind, environment) (writ_control_plane_nodes{state="behind"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes of kind {{ $labels.kind }} that have not applied the configuration: {{ $value }}."
          runbook: docs/guides/monitoring.md#writnodebehind

      - alert: WritDatabaseUnreached
        expr: max(writ_control_plane_databases_unreached) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "An edge has not reached one of its databases."
          runbook: docs/guides/monitoring.md#writdatabaseunreached

      - alert: WritAuditLag
        expr: max(writ_control_plane_audit_lag_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Audit records have waited {{ $value }} seconds for the lake."
          runbook: docs/guides/monitoring.md#writauditlag

      - alert: WritSpoolFilling
        expr: writ_edge_spool_bytes / writ_edge_spool_bytes_max > 0.7
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The audit spool of {{ $labels.instance }} is almost full. When it is, the edge refuses writes."
          runbook: docs/guides/monitoring.md#writspoolfilling

      - alert: WritAuditRecordsLost
        expr: increase(writ_edge_records_lost_total[1h]) > 0 or writ_edge_spool_losses_total > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has lost audit records."
          runbook: docs/guides/monitoring.md#writauditrecordslost

      - alert: WritLakeCommitsFailing
        expr: increase(writ_lake_failed_commits_total[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The lake {{ $labels.instance }} cannot store records."
          runbook: docs/guides/monitoring.md#writlakecommitsfailing

      - alert: WritApprovalsUnanswered
        expr: max(writ_control_plane_approvals_unanswered) >= 3
        labels: {severity: warning}
        annotations:
          summary: "Approval requests that expired without a vote in the last hour: {{ $value }}."
          runbook: docs/guides/monitoring.md#writapprovalsunanswered

      - alert: WritLoginsFailing
        expr: sum(rate(writ_edge_logins_failed_total[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 30 database logins fail each minute."
          runbook: docs/guides/monitoring.md#writloginsfailing

      - alert: WritCertificateExpiring
        expr: min(writ_control_plane_certificate_expiry_timestamp_seconds) - time() < 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "A node's certificate expires within a day, and was not renewed."
          runbook: docs/guides/monitoring.md#writcertificateexpiring

      - alert: WritBackupOld
        expr: time() - max(writ_control_plane_last_backup_timestamp_seconds) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The control plane has no backup from the last two days."
          runbook: docs/guides/monitoring.md#writbackupold
