// redsync: a lock excludes another, can be extended, and is free after its end.
package frameworks

import (
	"errors"
	"os"
	"testing"
	"time"
	"uuid"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

func TestRedsync(t *testing.T) {
	options, err := redis.ParseURL(os.Getenv("ENDPOINT"))
	check(t, err)
	client := redis.NewClient(options)
	defer client.Close()
	locks := redsync.New(goredis.NewPool(client))
	name := uuid.New().String()

	first := locks.NewMutex(name, redsync.WithExpiry(time.Minute))
	second := locks.NewMutex(name, redsync.WithTries(100), redsync.WithRetryDelay(20*time.Millisecond))
	check(t, first.Lock())
	var taken *redsync.ErrTaken
	if err := second.TryLock(); !errors.As(err, &taken) {
		t.Fatalf("the second lock: %v", err)
	}
	isExtended, err := first.Extend()
	if check(t, err); !isExtended {
		t.Fatal("not extended")
	}
	time.AfterFunc(100*time.Millisecond, func() { first.Unlock() })
	check(t, second.Lock())
	if isUnlocked, _ := first.Unlock(); isUnlocked {
		t.Fatal("the first lock has opened the second")
	}
	isUnlocked, err := second.Unlock()
	if check(t, err); !isUnlocked {
		t.Fatal("not unlocked")
	}
}
