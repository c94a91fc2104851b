# Three regions with three nodes each on one machine. See README.md.
name: sterna

x-node: &node
  image: sterna
  # Only `certs` builds the image. It is in no registry.
  pull_policy: never
  depends_on:
    certs:
      condition: service_completed_successfully
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    # Exit code 1 means that the node answers but is not ready. It is healthy nevertheless.
    test: ["CMD-SHELL", "sterna status --endpoint http://$$(hostname):7101 > /dev/null; test $$? -le 1"]
    interval: 5s
    timeout: 5s
    start_period: 30s

# `--insecure`: the ports are published on 127.0.0.1 only. Without it, clients need TLS and access tokens.
x-topology: &topology ./compose.toml:/etc/sterna/topology.toml:ro
x-certs: &certs certs:/etc/sterna/certs:ro

services:
  # Creates the CA once, and new node certificates at every start. The CA's key stays in a separate volume.
  certs:
    image: sterna
    pull_policy: build
    build:
      context: ..
      dockerfile: deploy/Containerfile
    user: "0:0"
    entrypoint: ["/bin/sh", "-euc"]
    command:
      - |
        test -f /ca/ca.pem || sterna cert init --certs /ca --cluster compose
        sterna cert node --certs /ca --topology /etc/sterna/topology.toml
        cp /ca/*.pem /ca/*.key /certs/
        rm /certs/ca.key
        chown 10001:10001 /certs/*
        chmod 0400 /certs/*
    volumes:
      - *topology
      - ca:/ca
      - certs:/certs

  us-east-1:
    <<: *node
    hostname: us-east-1
    command: [serve, --topology, /etc/sterna/topology.toml, --node, us-east-1, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7101:7101", "127.0.0.1:7111:7111", "127.0.0.1:7161:7161"]
    volumes: [*topology, *certs, "us-east-1:/var/lib/sterna"]

  us-east-2:
    <<: *node
    hostname: us-east-2
    command: [serve, --topology, /etc/sterna/topology.toml, --node, us-east-2, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7102:7101", "127.0.0.1:7112:7111", "127.0.0.1:7162:7161"]
    volumes: [*topology, *certs, "us-east-2:/var/lib/sterna"]

  us-east-3:
    <<: *node
    hostname: us-east-3
    command: [serve, --topology, /etc/sterna/topology.toml, --node, us-east-3, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7103:7101", "127.0.0.1:7113:7111", "127.0.0.1:7163:7161"]
    volumes: [*topology, *certs, "us-east-3:/var/lib/sterna"]

  eu-west-1:
    <<: *node
    hostname: eu-west-1
    command: [serve, --topology, /etc/sterna/topology.toml, --node, eu-west-1, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7201:7101", "127.0.0.1:7211:7111", "127.0.0.1:7261:7161"]
    volumes: [*topology, *certs, "eu-west-1:/var/lib/sterna"]

  eu-west-2:
    <<: *node
    hostname: eu-west-2
    command: [serve, --topology, /etc/sterna/topology.toml, --node, eu-west-2, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7202:7101", "127.0.0.1:7212:7111", "127.0.0.1:7262:7161"]
    volumes: [*topology, *certs, "eu-west-2:/var/lib/sterna"]

  eu-west-3:
    <<: *node
    hostname: eu-west-3
    command: [serve, --topology, /etc/sterna/topology.toml, --node, eu-west-3, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7203:7101", "127.0.0.1:7213:7111", "127.0.0.1:7263:7161"]
    volumes: [*topology, *certs, "eu-west-3:/var/lib/sterna"]

  ap-northeast-1:
    <<: *node
    hostname: ap-northeast-1
    command: [serve, --topology, /etc/sterna/topology.toml, --node, ap-northeast-1, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7301:7101", "127.0.0.1:7311:7111", "127.0.0.1:7361:7161"]
    volumes: [*topology, *certs, "ap-northeast-1:/var/lib/sterna"]

  ap-northeast-2:
    <<: *node
    hostname: ap-northeast-2
    command: [serve, --topology, /etc/sterna/topology.toml, --node, ap-northeast-2, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7302:7101", "127.0.0.1:7312:7111", "127.0.0.1:7362:7161"]
    volumes: [*topology, *certs, "ap-northeast-2:/var/lib/sterna"]

  ap-northeast-3:
    <<: *node
    hostname: ap-northeast-3
    command: [serve, --topology, /etc/sterna/topology.toml, --node, ap-northeast-3, --data, /var/lib/sterna, --certs, /etc/sterna/certs, --emulate-links, --insecure]
    ports: ["127.0.0.1:7303:7101", "127.0.0.1:7313:7111", "127.0.0.1:7363:7161"]
    volumes: [*topology, *certs, "ap-northeast-3:/var/lib/sterna"]

volumes:
  ca:
  certs:
  us-east-1:
  us-east-2:
  us-east-3:
  eu-west-1:
  eu-west-2:
  eu-west-3:
  ap-northeast-1:
  ap-northeast-2:
  ap-northeast-3:
