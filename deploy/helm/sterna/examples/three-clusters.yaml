# The values that the clusters of three-clusters.sh share.
nodeServices:
  enabled: true
  # The networks of all three clusters. If they are not joined, use the public addresses from which their pods send.
  sourceRanges: [10.0.0.0/8]
  # Add what your cloud needs for an internal load balancer that passes UDP and TCP.
  annotations: {}
