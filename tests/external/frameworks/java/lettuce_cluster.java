// Does each line as a write with the cluster client of Lettuce.

import io.lettuce.core.RedisURI;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import java.time.Duration;
import java.util.Arrays;
import java.util.Scanner;

class LettuceWriter {
    public static void main(String[] arguments) {
        // Without these settings, Lettuce waits a minute for a dead node, and is slow to ask who has its slots. That is so with Redis, too.
        var nodes = Arrays.stream(arguments).skip(1).map(address -> RedisURI.create("redis://" + address + "?timeout=2s")).toList();
        var refresh = ClusterTopologyRefreshOptions.builder()
            .adaptiveRefreshTriggersTimeout(Duration.ofSeconds(1))
            .enablePeriodicRefresh(Duration.ofSeconds(5));
        try (RedisClusterClient cluster = RedisClusterClient.create(nodes)) {
            cluster.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh.build()).build());
            var client = cluster.connect().sync();
            for (Scanner lines = new Scanner(System.in); lines.hasNextLine(); ) {
                String[] words = lines.nextLine().split(" ");
                try {
                    if (words[0].equals("INCR")) {
                        client.incr(words[1]);
                    } else {
                        client.rpush(words[1], words[2]);
                    }
                    System.out.println("ok");
                } catch (RuntimeException error) {
                    System.out.println(error.toString().replace('\n', ' '));
                }
            }
        }
    }
}
