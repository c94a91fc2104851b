//go:build ignore

// Does each line as a write with go-redis: as a cluster client, or an ordinary one.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

func main() {
	mode, addresses := os.Args[1], os.Args[2:]
	client := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: addresses, IsClusterMode: mode == "cluster"})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var reply *redis.IntCmd
		if words := strings.Fields(lines.Text()); words[0] == "INCR" {
			reply = client.Incr(context.Background(), words[1])
		} else {
			reply = client.RPush(context.Background(), words[1], words[2])
		}
		if err := reply.Err(); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println("ok")
		}
	}
}
