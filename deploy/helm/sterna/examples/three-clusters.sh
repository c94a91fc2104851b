#!/usr/bin/env bash
# Installs one Sterna in three Kubernetes clusters, whose contexts have the names of the regions.
# Usage: three-clusters.sh DOMAIN [OPTIONS OF HELM]
# Not with --wait: pods start when their secret exists, which is made afterwards.
set -eu
examples=$(dirname "$0")
domain=${1:?give the DNS domain for the names of the nodes, such as sterna.example.com}
shift

# Other regions reach a node through its load balancer, and its own region by the name of its pod.
host() { echo "$1.$domain+$1.sterna.sterna.svc"; }
nodes() { echo "$1=$(host "$1-1"),$(host "$1-2"),$(host "$1-3")"; }
sterna init --region "$(nodes us-east)" --region "$(nodes eu-west)" --region "$(nodes ap-northeast)" \
    --client-host sterna-http.sterna.svc --client-host sterna-redis.sterna.svc --client-host localhost

for region in us-east eu-west ap-northeast; do
    helm install sterna "$examples/.." --kube-context $region --namespace sterna --create-namespace \
        --values "$examples/three-clusters.yaml" --set region=$region --set-file topology=sterna-cluster/topology.toml \
        --set-json "nodeServices.annotations={\"external-dns.alpha.kubernetes.io/hostname\": \"{node}.$domain\"}" "$@"
    kubectl --context $region --namespace sterna create secret generic sterna-certs \
        --from-file=sterna-cluster/certs/{ca.pem,"$region"-{1,2,3}.{pem,key}}
done
