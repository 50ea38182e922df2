// Prints a topic from an offset (`offset 100`) or a time in milliseconds (`time 1767225600000`) to its end.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	servers, topic, kind := strings.Split(os.Args[1], ","), os.Args[2], os.Args[3]
	start, ctx := must(strconv.ParseInt(os.Args[4], 10, 64)), context.Background()
	for _, partition := range must(kafka.LookupPartitions(ctx, "tcp", servers[0], topic)) {
		leader := must(kafka.DialLeader(ctx, "tcp", servers[0], topic, partition.ID))
		from, end := start, must(leader.ReadLastOffset())
		if kind == "time" {
			from = must(leader.ReadOffset(time.UnixMilli(start)))
		}
		if from < 0 || end <= from {
			continue
		}
		reader := kafka.NewReader(kafka.ReaderConfig{Brokers: servers, Topic: topic, Partition: partition.ID})
		if err := reader.SetOffset(from); err != nil {
			log.Fatal(err)
		}
		for from < end {
			it := must(reader.ReadMessage(ctx))
			fmt.Printf("%d\t%d\t%s\t%s\t%s\n", it.Partition, it.Offset, it.Key, it.Value, it.Headers[0].Value)
			from = it.Offset + 1
		}
	}
}
