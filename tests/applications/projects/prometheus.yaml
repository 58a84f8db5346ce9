services:
  prometheus:
    command: |
      cat >/etc/prometheus/prometheus.yml <<END
      global: {scrape_interval: 2s}
      scrape_configs:
      - job_name: node
        dns_sd_configs: [{names: [node], type: A, port: 9100, refresh_interval: 2s}]
      END
      exec prometheus
  node:
    scale: 2
    command: |
      prometheus-node-exporter --collector.disable-defaults --collector.uname &
      exec sleep infinity
