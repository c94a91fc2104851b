// go-redis: pipelines, transactions with WATCH, scripts, pub/sub, blocking pops, values at the other endpoint.
package frameworks

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"
	"uuid"

	"github.com/redis/go-redis/v9"
)

func TestGoRedis(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	here, there := connect(t, "ENDPOINT"), connect(t, "OTHER_ENDPOINT")
	name := uuid.New().String()

	check(t, here.Set(ctx, name, "value", time.Minute).Err())
	for deadline := time.Now().Add(time.Second); there.Get(ctx, name).Val() != "value"; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("not at the other endpoint after one second: %v", there.Get(ctx, name))
		}
	}
	if err := here.Get(ctx, name+"-missing").Err(); !errors.Is(err, redis.Nil) {
		t.Fatalf("a missing key: %v", err)
	}

	pipeline := here.Pipeline()
	for range 1000 {
		pipeline.Incr(ctx, name+"-count")
	}
	replies, err := pipeline.Exec(ctx)
	check(t, err)
	if last := replies[999].(*redis.IntCmd).Val(); last != 1000 {
		t.Fatalf("the last INCR returned %d", last)
	}

	// Another client changes the key: the transaction fails.
	change := func(between func()) error {
		return here.Watch(ctx, func(tx *redis.Tx) error {
			count, err := tx.Get(ctx, name+"-count").Int()
			check(t, err)
			between()
			_, err = tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
				return pipe.Set(ctx, name+"-count", count+1, 0).Err()
			})
			return err
		}, name+"-count")
	}
	check(t, change(func() {}))
	if err := change(func() { here.Incr(ctx, name+"-count") }); !errors.Is(err, redis.TxFailedErr) {
		t.Fatalf("the transaction after another change: %v", err)
	}

	add := redis.NewScript(`return redis.call("INCRBY", KEYS[1], ARGV[1])`)
	if sum, err := add.Run(ctx, here, []string{name + "-count"}, 8).Int(); err != nil || sum != 1010 {
		t.Fatalf("the script returned %d, %v", sum, err)
	}

	subscription := here.Subscribe(ctx, name)
	defer subscription.Close()
	_, err = subscription.Receive(ctx)
	check(t, err)
	check(t, here.Publish(ctx, name, "news").Err())
	message, err := subscription.ReceiveMessage(ctx)
	if check(t, err); message.Payload != "news" {
		t.Fatalf("the message is %q", message.Payload)
	}

	popped := make(chan []string)
	go func() { popped <- here.BLPop(ctx, 30*time.Second, name+"-list").Val() }()
	check(t, here.RPush(ctx, name+"-list", "item").Err())
	if item := <-popped; len(item) != 2 || item[1] != "item" {
		t.Fatalf("BLPOP returned %q", item)
	}
}

func connect(t *testing.T, variable string) *redis.Client {
	options, err := redis.ParseURL(os.Getenv(variable))
	check(t, err)
	client := redis.NewClient(options)
	t.Cleanup(func() { client.Close() })
	return client
}
