// Writes in one region, reads in another with a session token, and takes a lock that holds in all regions.

import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.commands.ProtocolCommand;
import redis.clients.jedis.params.SetParams;

final String US = System.getenv().getOrDefault("US_REDIS", "127.0.0.1:7111");
final String EU = System.getenv().getOrDefault("EU_REDIS", "127.0.0.1:7211");
final ProtocolCommand SESSION = () -> "STERNA.SESSION".getBytes(StandardCharsets.UTF_8);

// A lock may expire and pass to somebody else, so only its owner may delete it.
final String RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

void main() {
    readYourWrite();
    takeLock();
}

void readYourWrite() {
    try (Jedis us = connect(US, "redis");
         Jedis eu = connect(EU, "redis")) {
        String key = "greeting:" + UUID.randomUUID();

        us.set(key, "hello", SetParams.setParams().ex(60));
        byte[] token = (byte[]) us.sendCommand(SESSION);
        IO.println("us-east wrote: hello");

        // This waits until eu-west has the write, or fails with NOTYET after five seconds.
        eu.sendCommand(SESSION, token);
        IO.println("eu-west read: " + eu.get(key));
    }
}

void takeLock() {
    try (Jedis us = connect(US, "strong");
         Jedis eu = connect(EU, "strong")) {
        String key = "lock:java";
        String owner = UUID.randomUUID().toString();
        SetParams ifFree = SetParams.setParams().nx().ex(30);

        String first = us.set(key, owner, ifFree);
        IO.println("us-east got the lock: " + "OK".equals(first));

        String second = eu.set(key, UUID.randomUUID().toString(), ifFree);
        IO.println("eu-west got the lock: " + "OK".equals(second));

        Object released = us.eval(RELEASE, List.of(key), List.of(owner));
        IO.println("us-east released the lock: " + released.equals(1L));
    }
}

Jedis connect(String address, String keyspace) {
    var config = DefaultJedisClientConfig.builder()
        .user(keyspace) // the user name chooses the keyspace
        .password("any") // `sterna dev` needs no real password
        .socketTimeoutMillis(10_000) // longer than STERNA.SESSION waits
        .build();
    return new Jedis(HostAndPort.from(address), config);
}
