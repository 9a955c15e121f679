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
    # For a cluster without TLS, remove scheme, tls_config and basic_auth.
    scheme: https
    tls_config:
      ca_file: ca.pem
    basic_auth:
      username: prometheus.1 # The user's name and the number of its key.
      password_file: prometheus.key
    static_configs:
      # List the admin port of every node, by the host that the topology or --admin gives for it. The
      # nodes of a machine have consecutive ports, and this example has three machines of four nodes.
      # Do not scrape through a load balancer, because each node reports only its own metrics.
      - targets: ["10.0.0.1:7490", "10.0.0.1:7491", "10.0.0.1:7492", "10.0.0.1:7493"]
      - targets: ["10.0.0.2:7490", "10.0.0.2:7491", "10.0.0.2:7492", "10.0.0.2:7493"]
      - targets: ["10.0.0.3:7490", "10.0.0.3:7491", "10.0.0.3:7492", "10.0.0.3:7493"]
