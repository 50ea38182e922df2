// Prints the records of a topic as a member of a group, until Ctrl-C.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	servers, topic, group := os.Args[1], os.Args[2], os.Args[3]
	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: strings.Split(servers, ","), Topic: topic, GroupID: group})
	defer reader.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	for ctx.Err() == nil {
		record, err := reader.FetchMessage(ctx)
		if err == nil {
			fmt.Printf("%d\t%d\t%s\t%s\n", record.Partition, record.Offset, record.Key, record.Value)
			err = reader.CommitMessages(context.Background(), record)
		}
		if err != nil {
			log.Print(err)
		}
	}
}
