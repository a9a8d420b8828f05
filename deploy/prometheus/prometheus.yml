# Configuration of Prometheus for a cluster. `ministryctl monitoring targets --output nodes.json` writes the
# list of nodes; Prometheus reads it again when it changes.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [alerts.yml, records.yml]

scrape_configs:
  - job_name: ministry
    file_sd_configs:
      - files: [nodes.json]

  # Mounts with `ministryctl mount --metrics ADDRESS`:
  # - job_name: ministry-mounts
  #   static_configs:
  #     - targets: ["10.0.0.20:7600"]
