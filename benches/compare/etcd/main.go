// Package main runs etcd from its module, and measures it: requests of 1 KiB to random keys, each client one at a time.
//
//	etcd serve ARGUMENTS OF ETCD
//	etcd load ENDPOINTS CLIENTS SECONDS put|get
package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
	"go.uber.org/zap"
)

const keys = 100_000

func main() {
	if len(os.Args) > 1 && os.Args[1] == "serve" {
		etcdmain.Main(append(os.Args[:1], os.Args[2:]...))
		return
	}
	if len(os.Args) != 6 || os.Args[1] != "load" {
		log.Fatal("usage: etcd serve ARGUMENTS | etcd load ENDPOINTS CLIENTS SECONDS put|get")
	}
	clients, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	seconds, err := time.ParseDuration(os.Args[4] + "s")
	if err != nil {
		log.Fatal(err)
	}
	load(strings.Split(os.Args[2], ","), clients, seconds, os.Args[5] == "get")
}

// load prints operations per second, and their median and 99th percentile in milliseconds.
func load(endpoints []string, clients int, duration time.Duration, reads bool) {
	// No deadline: etcd would get it, and might report its own timeout just before the end.
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(duration, cancel)
	value := strings.Repeat("x", 1024)
	var group sync.WaitGroup
	times := make([][]time.Duration, clients)
	for n := range clients {
		// Like all others, each client has a connection of its own.
		client, err := clientv3.New(clientv3.Config{
			Endpoints: endpoints[n%len(endpoints):][:1],
			Logger:    zap.NewNop(),
		})
		if err != nil {
			log.Fatal(err)
		}
		group.Go(func() {
			defer client.Close()
			for {
				key, start := fmt.Sprintf("bench-%06d", rand.IntN(keys)), time.Now()
				var err error
				if reads {
					_, err = client.Get(ctx, key)
				} else {
					_, err = client.Put(ctx, key, value)
				}
				if ctx.Err() != nil {
					return
				}
				if err != nil {
					log.Fatal(err)
				}
				times[n] = append(times[n], time.Since(start))
			}
		})
	}
	group.Wait()
	all := slices.Concat(times...)
	slices.Sort(all)
	if len(all) == 0 {
		log.Fatal("no request was answered")
	}
	milliseconds := func(part float64) float64 {
		return float64(all[int(part*float64(len(all)-1))].Microseconds()) / 1000
	}
	fmt.Printf("%.0f/s, p50 %.2f ms, p99 %.2f ms\n",
		float64(len(all))/duration.Seconds(), milliseconds(0.5), milliseconds(0.99))
}
