// Redisson's RMapCacheNative: entries expire one by one, and both application servers notice it.

import java.time.Duration;
import java.time.Instant;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BooleanSupplier;
import org.redisson.Redisson;
import org.redisson.api.RMapCacheNative;
import org.redisson.api.RedissonClient;
import org.redisson.api.listener.MapExpiredListener;
import org.redisson.api.map.PutArgs;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

class RedissonTest {
    static final Duration SHORT = Duration.ofSeconds(4);

    public static void main(String[] arguments) throws InterruptedException {
        RedissonClient first = connect("ENDPOINT");
        RedissonClient second = connect("OTHER_ENDPOINT");
        try {
            second.getRedisNodes(RedisNodes.SINGLE).getInstance().setConfig("notify-keyspace-events", "Eh");
            String name = UUID.randomUUID().toString();
            use(first.getMapCacheNative(name), second.getMapCacheNative(name));
        } finally {
            first.shutdown();
            second.shutdown();
        }
    }

    static void use(RMapCacheNative<String, String> here, RMapCacheNative<String, String> there) throws InterruptedException {
        AtomicBoolean isNotified = new AtomicBoolean();
        there.addListener((MapExpiredListener) (name, field) -> isNotified.set(true));

        here.put("code", "1234", SHORT);
        here.putAll(PutArgs.entries(Map.of("renewed", "a", "kept", "b")).timeToLive(SHORT));
        await("the entries arrive", () -> there.size() == 3);
        check("an entry is not replaced", "1234".equals(there.putIfAbsent("code", "other", SHORT)));
        check("an entry is renewed", there.expireEntry("renewed", Duration.ofHours(1)));
        check("a deadline is removed", there.clearExpire("kept"));

        Map<String, String> left = Map.of("renewed", "a", "kept", "b");
        await("only the code expires", () -> here.readAllMap().equals(left) && there.readAllMap().equals(left));
        await("the listener is called", isNotified::get);
        check("the renewal has arrived", here.remainTimeToLive("renewed") > SHORT.toMillis());
        check("an expired entry is absent", here.fastPutIfAbsent("code", "5678", SHORT));
        here.delete();
    }

    static RedissonClient connect(String variable) {
        Config config = new Config().setCodec(StringCodec.INSTANCE);
        config.useSingleServer().setAddress(System.getenv(variable));
        return Redisson.create(config);
    }

    static void check(String what, boolean isTrue) {
        if (!isTrue) {
            throw new AssertionError(what);
        }
    }

    static void await(String what, BooleanSupplier isTrue) throws InterruptedException {
        Instant deadline = Instant.now().plusSeconds(15);
        while (!isTrue.getAsBoolean()) {
            check(what, Instant.now().isBefore(deadline));
            Thread.sleep(20);
        }
    }
}
