// Prints a topic from an offset (`offset 100`) or a time in milliseconds (`time 1767225600000`) to its end.
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"

	"github.com/IBM/sarama"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	servers, topic, kind := os.Args[1], os.Args[2], os.Args[3]
	start := must(strconv.ParseInt(os.Args[4], 10, 64))
	client := must(sarama.NewClient(strings.Split(servers, ","), sarama.NewConfig()))
	consumer := must(sarama.NewConsumerFromClient(client))
	for _, partition := range must(client.Partitions(topic)) {
		from, end := start, must(client.GetOffset(topic, partition, sarama.OffsetNewest))
		if kind == "time" {
			from = must(client.GetOffset(topic, partition, start))
		}
		if from < 0 || end <= from {
			continue
		}
		records := must(consumer.ConsumePartition(topic, partition, from))
		for from < end {
			it := <-records.Messages()
			fmt.Printf("%d\t%d\t%s\t%s\t%s\n", it.Partition, it.Offset, it.Key, it.Value, it.Headers[0].Value)
			from = it.Offset + 1
		}
		records.AsyncClose()
	}
}
