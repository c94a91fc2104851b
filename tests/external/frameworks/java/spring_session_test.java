// Spring Session with its index: two application servers find a user's sessions, and learn by keyspace notifications when one ends.

import java.time.Duration;
import java.time.Instant;
import java.util.Queue;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.BooleanSupplier;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Configuration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.data.redis.config.annotation.web.http.EnableRedisIndexedHttpSession;
import org.springframework.session.events.AbstractSessionEvent;
import org.springframework.session.events.SessionDeletedEvent;
import org.springframework.session.events.SessionDestroyedEvent;
import org.springframework.session.events.SessionExpiredEvent;

class SpringSessionTest {
    static final String USER = UUID.randomUUID().toString();

    public static void main(String[] arguments) throws InterruptedException {
        try (Server here = new Server("ENDPOINT"); Server there = new Server("OTHER_ENDPOINT")) {
            String laptop = here.logIn(Duration.ofHours(1));
            String phone = there.logIn(Duration.ofHours(1));
            await("both find both sessions", 5, () -> here.finds(laptop, phone) && there.finds(laptop, phone));
            await("the attribute arrives", 5, () -> "milk".equals(there.sessions.findById(laptop).getAttribute("cart")));

            here.sessions.deleteById(phone);
            await("the logout is noticed", 5, () -> here.has(SessionDeletedEvent.class, phone));
            await("the other server notices the logout", 5, () -> there.has(SessionDestroyedEvent.class, phone));
            await("the logout leaves the index", 5, () -> here.finds(laptop) && there.finds(laptop));

            String kiosk = here.logIn(Duration.ofSeconds(2));
            await("the expiry is noticed", 90, () -> here.has(SessionExpiredEvent.class, kiosk));
            await("the other server notices the expiry", 90, () -> there.has(SessionDestroyedEvent.class, kiosk));
            await("the expiry leaves the index", 5, () -> here.finds(laptop) && there.finds(laptop));
        }
    }

    static void await(String what, int seconds, BooleanSupplier isTrue) throws InterruptedException {
        Instant deadline = Instant.now().plusSeconds(seconds);
        while (!isTrue.getAsBoolean()) {
            if (Instant.now().isAfter(deadline)) {
                throw new AssertionError("not within " + seconds + " s: " + what);
            }
            Thread.sleep(20);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @EnableRedisIndexedHttpSession
    static class Defaults {}

    /** An application server. When it starts, Spring turns notifications on with CONFIG SET. */
    static class Server implements AutoCloseable {
        final AnnotationConfigApplicationContext context = new AnnotationConfigApplicationContext();
        final Queue<AbstractSessionEvent> events = new ConcurrentLinkedQueue<>();
        final FindByIndexNameSessionRepository<Session> sessions;

        @SuppressWarnings("unchecked")
        Server(String variable) {
            var endpoint = LettuceConnectionFactory.createRedisConfiguration(System.getenv(variable));
            context.registerBean(LettuceConnectionFactory.class, () -> new LettuceConnectionFactory(endpoint));
            context.register(Defaults.class);
            context.addApplicationListener(event -> {
                if (event instanceof AbstractSessionEvent ofSession) {
                    events.add(ofSession);
                }
            });
            context.refresh();
            sessions = context.getBean(FindByIndexNameSessionRepository.class);
        }

        String logIn(Duration timeout) {
            Session session = sessions.createSession();
            session.setMaxInactiveInterval(timeout);
            session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, USER);
            session.setAttribute("cart", "milk");
            sessions.save(session);
            return session.getId();
        }

        boolean finds(String... ids) {
            return sessions.findByPrincipalName(USER).keySet().equals(Set.of(ids));
        }

        boolean has(Class<? extends AbstractSessionEvent> kind, String id) {
            return events.stream().anyMatch(event -> kind.isInstance(event) && event.getSessionId().equals(id));
        }

        @Override
        public void close() {
            context.close();
        }
    }
}
