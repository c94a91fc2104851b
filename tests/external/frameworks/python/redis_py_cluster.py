# /// script
# dependencies = ["redis==8.2.*"]
# ///
"""Does each line of writes with redis-py: as a cluster client, an ordinary one, or in a pipeline."""

import sys

import redis
from redis.cluster import ClusterNode

mode, *addresses = sys.argv[1:]
nodes = [(host, int(port)) for host, port in (address.split(":") for address in addresses)]
client = redis.RedisCluster(startup_nodes=[ClusterNode(*node) for node in nodes]) if mode == "cluster" else redis.Redis(*nodes[0])

for line in sys.stdin:
    try:
        target = client.pipeline(transaction=False) if mode == "pipeline" else client
        for command in line.split(";"):
            target.execute_command(*command.split())
        if mode == "pipeline":
            target.execute()
        print("ok", flush=True)
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        print(f"{type(error).__name__}: {error}", flush=True)
