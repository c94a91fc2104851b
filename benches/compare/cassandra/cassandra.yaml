# What all nodes share. cassandra.sh adds the addresses.
cluster_name: bench
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
num_tokens: 16
endpoint_snitch: GossipingPropertyFileSnitch
internode_compression: dc
inter_dc_tcp_nodelay: false
seed_provider:
  - class_name: org.apache.cassandra.locator.SimpleSeedProvider
    parameters:
      - seeds: 127.0.1.1,127.0.2.1

# A new cluster has no data to copy, so its nodes can start together.
auto_bootstrap: false

# A replica acknowledges a write only after it has synced it, as in Sterna.
commitlog_sync: batch

# The storage options that Cassandra recommends for new clusters, in its cassandra_latest.yaml.
storage_compatibility_mode: NONE
commitlog_disk_access_mode: auto
memtable: { configurations: { default: { class_name: TrieMemtable } } }
memtable_allocation_type: offheap_objects
sstable: { selected_format: bti }
column_index_size: 4KiB
key_cache_size: 0MiB
default_compaction: { class_name: UnifiedCompactionStrategy, parameters: { scaling_parameters: T4 } }
trickle_fsync: true
