// rueidis with its defaults: it caches what it reads, until a write at either endpoint invalidates that.
package frameworks

import (
	"context"
	"os"
	"testing"
	"time"
	"uuid"

	"github.com/redis/rueidis"
)

func TestRueidis(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	here, there := connectRueidis(t, "ENDPOINT"), connectRueidis(t, "OTHER_ENDPOINT")
	name := uuid.New().String()

	// The client would keep a value for an hour, so only an invalidation lets it see another one. "" is a missing key.
	awaitCached := func(client rueidis.Client, expected string) {
		t.Helper()
		for deadline := time.Now().Add(5 * time.Second); ; time.Sleep(20 * time.Millisecond) {
			reply := client.DoCache(ctx, client.B().Get().Key(name).Cache(), time.Hour)
			value, err := reply.ToString()
			if !rueidis.IsRedisNil(err) {
				check(t, err)
			}
			if value == expected && reply.IsCacheHit() {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("after five seconds %q (cached: %v), not %q from the cache", value, reply.IsCacheHit(), expected)
			}
		}
	}
	bothCache := func(expected string) {
		t.Helper()
		awaitCached(here, expected)
		awaitCached(there, expected)
	}

	bothCache("")
	check(t, there.Do(ctx, there.B().Set().Key(name).Value("from there").Build()).Error())
	bothCache("from there")
	check(t, here.Do(ctx, here.B().Set().Key(name).Value("from here").Build()).Error())
	bothCache("from here")
	check(t, there.Do(ctx, there.B().Del().Key(name).Build()).Error())
	bothCache("")
}

func connectRueidis(t *testing.T, variable string) rueidis.Client {
	options, err := rueidis.ParseURL(os.Getenv(variable))
	check(t, err)
	client, err := rueidis.NewClient(options)
	check(t, err)
	t.Cleanup(client.Close)
	return client
}
