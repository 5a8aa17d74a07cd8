# Prometheus for the three nodes of deploy/compose/compose.yaml, with the alerts. Start it in this folder:
#   prometheus --config.file=prometheus.yml
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [../alerts/althing.rules.yml]

scrape_configs:
  # The job can have any name. Give each cluster its own.
  - job_name: althing
    static_configs:
      - targets: ["127.0.0.1:5280", "127.0.0.1:5380", "127.0.0.1:5480"]
