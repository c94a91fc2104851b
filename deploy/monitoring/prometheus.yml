# Scrapes a cluster with TLS and tokens. Put these files beside this one:
#   alerts.yml
#   ca.pem              the CA of the cluster
#   prometheus.token    sterna token create --name prometheus --read --prefix unused: > prometheus.token
#                       Any token may read metrics, and the prefix keeps this one from the data.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
  # Where you serve a copy of /usr/share/doc/sterna, for the links in alerts:
  # external_labels: {sterna_manual: "https://wiki.example.com/sterna"}
rule_files: [alerts.yml]
scrape_configs:
  - job_name: sterna
    scheme: https
    tls_config: {ca_file: ca.pem}
    authorization: {credentials_file: prometheus.token}
    # The `http` addresses of the topology file, for which the certificates are valid.
    # Another cluster needs a job of its own, whose targets have the labels `job: sterna` and another `sterna_cluster`.
    static_configs:
      - labels: {sterna_cluster: sterna, region: us-east}
        targets: ["10.0.1.1:7101", "10.0.1.2:7101", "10.0.1.3:7101"]
      - labels: {sterna_cluster: sterna, region: eu-west}
        targets: ["10.0.2.1:7101", "10.0.2.2:7101", "10.0.2.3:7101"]
      - labels: {sterna_cluster: sterna, region: ap-northeast}
        targets: ["10.0.3.1:7101", "10.0.3.2:7101", "10.0.3.3:7101"]
  # For `sterna backup --follow --metrics 0.0.0.0:7191`:
  # - job_name: sterna-follow
  #   static_configs: [{labels: {sterna_cluster: sterna}, targets: ["10.0.1.9:7191"]}]
