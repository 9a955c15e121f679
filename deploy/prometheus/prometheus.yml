# Scrapes a kvorum cluster that uses TLS. docs/operate/monitor.md explains how to create ca.pem and
# prometheus.key. Relative paths are resolved from the directory of this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - kvorum.rules.yml

scrape_configs:
  # The alert rules and the dashboard expect this job name.
  - job_name: kvorum
    # For a cluster without TLS, remove scheme, tls_config and basic_auth, and use http in the URL.
    scheme: https
    tls_config:
      ca_file: ca.pem
    basic_auth:
      username: prometheus.1 # The user's name and the number of its key.
      password_file: prometheus.key
    # The admin port of any one node lists those of all nodes, and follows joins and removals.
    # Prometheus then scrapes each node directly, because each reports only its own metrics.
    http_sd_configs:
      - url: https://10.0.0.1:7490/metrics/targets
        refresh_interval: 30s
        tls_config:
          ca_file: ca.pem
        basic_auth:
          username: prometheus.1
          password_file: prometheus.key
