// Prints the records of a topic as a member of a group, until Ctrl-C.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"

	"github.com/IBM/sarama"
)

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for record := range claim.Messages() {
		fmt.Printf("%d\t%d\t%s\t%s\n", record.Partition, record.Offset, record.Key, record.Value)
		session.MarkMessage(record, "")
	}
	return nil
}

func main() {
	servers, topic, group := os.Args[1], os.Args[2], os.Args[3]
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	member, err := sarama.NewConsumerGroup(strings.Split(servers, ","), group, config)
	if err != nil {
		log.Fatal(err)
	}
	defer member.Close()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	// It returns at each rebalance.
	for ctx.Err() == nil {
		if err := member.Consume(ctx, []string{topic}, printer{}); err != nil {
			log.Print(err)
		}
	}
}
