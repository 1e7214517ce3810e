# A Prometheus configuration that scrapes `writ dev`. For an installation, list each node's metrics_listen address.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
scrape_configs:
  - job_name: writ
    static_configs:
      - targets: ["127.0.0.1:7405", "127.0.0.2:7405", "127.0.0.3:7405"]
