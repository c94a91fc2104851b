apiVersion: v2
name: sterna
description: One region of Sterna, a multi-region key-value store
version: 0.7.0
appVersion: 0.7.0
# For pods that are numbered from 1, as nodes are.
kubeVersion: ">=1.27.0-0"
