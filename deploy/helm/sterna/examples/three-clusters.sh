#!/usr/bin/env bash
# Installs one Sterna in three Kubernetes clusters, whose contexts have the names of the regions.
# Usage: three-clusters.sh DOMAIN [OPTIONS OF HELM]
# Not with --wait: pods start when their secret exists, which is made afterwards.
set -eu
examples=$(dirname "$0")
domain=${1:?give the DNS domain for the names of the nodes, such as sterna.example.com}
shift

nodes() { echo "$1=$1-1.$domain,$1-2.$domain,$1-3.$domain"; }
sterna init --region "$(nodes us-east)" --region "$(nodes eu-west)" --region "$(nodes ap-northeast)" \
    --client-host sterna-http.sterna.svc --client-host sterna-redis.sterna.svc --client-host localhost

for region in us-east eu-west ap-northeast; do
    helm install sterna "$examples/.." --kube-context $region --namespace sterna --create-namespace \
        --values "$examples/three-clusters.yaml" --set region=$region --set-file topology=sterna-cluster/topology.toml \
        --set-json "nodeServices.annotations={\"external-dns.alpha.kubernetes.io/hostname\": \"{node}.$domain\"}" "$@"
    kubectl --context $region --namespace sterna create secret generic sterna-certs \
        --from-file=sterna-cluster/certs/{ca.pem,"$region"-{1,2,3}.{pem,key}}
done
