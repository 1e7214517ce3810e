# Run with: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster with short glitches raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="writ", instance="a"}', values: 1x180}
      - {series: 'writ_control_plane_has_leader', values: 1x180}
      - {series: 'writ_control_plane_voters_silent', values: 0x180}
      - {series: 'writ_control_plane_nodes{kind="edge", environment="prod", state="away"}', values: 0x100 1x2 0x77}
      - {series: 'writ_control_plane_nodes{kind="edge", environment="prod", state="behind"}', values: 0x100 1x2 0x77}
      - {series: 'writ_control_plane_databases_unreached', values: 0x100 1x2 0x77}
      - {series: 'writ_control_plane_audit_lag_seconds', values: 4x180}
      - {series: 'writ_edge_spool_bytes{instance="a"}', values: 64x180}
      - {series: 'writ_edge_spool_bytes_max{instance="a"}', values: 1000x180}
      - {series: 'writ_edge_records_lost_total{instance="a"}', values: 0x180}
      - {series: 'writ_lake_failed_commits_total{instance="a"}', values: 0x95 1x84}
      - {series: 'writ_control_plane_approvals_unanswered', values: 1x180}
      - {series: 'writ_edge_logins_failed_total', values: 0+3x180}
      - {series: 'writ_control_plane_certificate_expiry_timestamp_seconds', values: 400000x180}
      - {series: 'writ_control_plane_last_backup_timestamp_seconds', values: 1x180}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[2h])', eval_time: 2h, exp_samples: []}

  - name: each problem raises its alert
    interval: 1m
    input_series:
      - {series: 'up{job="writ", instance="a"}', values: 0x180}
      - {series: 'writ_control_plane_has_leader', values: 0x180}
      - {series: 'writ_control_plane_voters_silent', values: 1x180}
      - {series: 'writ_control_plane_nodes{kind="edge", environment="prod", state="away"}', values: 1x180}
      - {series: 'writ_control_plane_nodes{kind="edge", environment="prod", state="behind"}', values: 1x180}
      - {series: 'writ_control_plane_databases_unreached', values: 1x180}
      - {series: 'writ_control_plane_audit_lag_seconds', values: 90x180}
      - {series: 'writ_edge_spool_bytes{instance="a"}', values: 800x180}
      - {series: 'writ_edge_spool_bytes_max{instance="a"}', values: 1000x180}
      - {series: 'writ_edge_records_lost_total{instance="a"}', values: 0x90 5x89}
      - {series: 'writ_lake_failed_commits_total{instance="a"}', values: 0+2x180}
      - {series: 'writ_control_plane_approvals_unanswered', values: 3x180}
      - {series: 'writ_edge_logins_failed_total', values: 0+60x180}
      - {series: 'writ_control_plane_certificate_expiry_timestamp_seconds', values: 50000x180}
      - {series: 'writ_control_plane_last_backup_timestamp_seconds', values: -200000x180}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="WritTargetDown"}', value: 1}
          - {labels: '{alertname="WritNoLeader"}', value: 1}
          - {labels: '{alertname="WritVoterSilent"}', value: 1}
          - {labels: '{alertname="WritNodeAway"}', value: 1}
          - {labels: '{alertname="WritNodeBehind"}', value: 1}
          - {labels: '{alertname="WritDatabaseUnreached"}', value: 1}
          - {labels: '{alertname="WritAuditLag"}', value: 1}
          - {labels: '{alertname="WritSpoolFilling"}', value: 1}
          - {labels: '{alertname="WritAuditRecordsLost"}', value: 1}
          - {labels: '{alertname="WritLakeCommitsFailing"}', value: 1}
          - {labels: '{alertname="WritApprovalsUnanswered"}', value: 1}
          - {labels: '{alertname="WritLoginsFailing"}', value: 1}
          - {labels: '{alertname="WritCertificateExpiring"}', value: 1}
          - {labels: '{alertname="WritBackupOld"}', value: 1}
