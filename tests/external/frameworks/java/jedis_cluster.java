// Does each line as a write with the cluster client of Jedis.

import java.util.Arrays;
import java.util.Scanner;
import java.util.stream.Collectors;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisClusterClient;

class JedisWriter {
    public static void main(String[] arguments) {
        var nodes = Arrays.stream(arguments).skip(1).map(HostAndPort::from).collect(Collectors.toSet());
        try (RedisClusterClient client = RedisClusterClient.create(nodes)) {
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
