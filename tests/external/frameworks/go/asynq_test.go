// asynq: results, a delayed task, a retry, a unique task, a failure that is archived.
package frameworks

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"
	"uuid"

	"github.com/hibiken/asynq"
)

func TestAsynq(t *testing.T) {
	endpoint, err := asynq.ParseRedisURI(os.Getenv("ENDPOINT"))
	check(t, err)
	queue := uuid.New().String()
	client := asynq.NewClient(endpoint)
	defer client.Close()
	inspector := asynq.NewInspector(endpoint)
	defer inspector.Close()

	mux := asynq.NewServeMux()
	mux.HandleFunc("greet", func(_ context.Context, task *asynq.Task) error {
		_, err := task.ResultWriter().Write(append([]byte("hello "), task.Payload()...))
		return err
	})
	mux.HandleFunc("second try", func(ctx context.Context, _ *asynq.Task) error {
		if retries, _ := asynq.GetRetryCount(ctx); retries == 0 {
			return errors.New("try again")
		}
		return nil
	})
	mux.HandleFunc("fail", func(context.Context, *asynq.Task) error { return asynq.SkipRetry })
	server := asynq.NewServer(endpoint, asynq.Config{
		Concurrency:              2,
		Queues:                   map[string]int{queue: 1},
		TaskCheckInterval:        100 * time.Millisecond,
		DelayedTaskCheckInterval: 100 * time.Millisecond,
		RetryDelayFunc:           func(int, error, *asynq.Task) time.Duration { return 100 * time.Millisecond },
	})
	check(t, server.Start(mux))
	defer server.Shutdown()

	// Adds a task and waits for its state.
	run := func(name string, state asynq.TaskState, options ...asynq.Option) *asynq.TaskInfo {
		t.Helper()
		options = append(options, asynq.Queue(queue), asynq.Retention(time.Hour))
		added, err := client.Enqueue(asynq.NewTask(name, []byte("Ada")), options...)
		check(t, err)
		for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
			info, err := inspector.GetTaskInfo(queue, added.ID)
			check(t, err)
			if info.State == state {
				return info
			}
		}
		t.Fatalf("%s is not %s within 30 s", name, state)
		return nil
	}
	if result := string(run("greet", asynq.TaskStateCompleted).Result); result != "hello Ada" {
		t.Fatalf("the result is %q", result)
	}
	start := time.Now()
	run("greet", asynq.TaskStateCompleted, asynq.ProcessIn(2*time.Second))
	if time.Since(start) < time.Second { // asynq counts whole seconds
		t.Fatal("the delayed task ran too early")
	}
	if info := run("second try", asynq.TaskStateCompleted); info.Retried != 1 {
		t.Fatalf("retried %d times", info.Retried)
	}
	run("fail", asynq.TaskStateArchived)

	later := []asynq.Option{asynq.Queue(queue), asynq.Unique(time.Minute), asynq.ProcessIn(time.Hour)}
	_, err = client.Enqueue(asynq.NewTask("greet", nil), later...)
	check(t, err)
	if _, err = client.Enqueue(asynq.NewTask("greet", nil), later...); !errors.Is(err, asynq.ErrDuplicateTask) {
		t.Fatalf("the second unique task: %v", err)
	}
	info, err := inspector.GetQueueInfo(queue)
	check(t, err)
	if info.Completed != 3 || info.Archived != 1 || info.Scheduled != 1 {
		t.Fatalf("the queue has %+v", info)
	}
}
