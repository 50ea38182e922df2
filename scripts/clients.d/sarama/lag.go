// Prints how far each group is behind in each topic. Like exporters for Prometheus, it asks for the ends of the
// partitions one by one, and asks each broker for its groups.
package main

import (
	"fmt"
	"log"
	"os"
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
	client := must(sarama.NewClient(strings.Split(os.Args[1], ","), sarama.NewConfig()))
	admin := must(sarama.NewClusterAdminFromClient(client))
	partitions, ends := map[string][]int32{}, map[string][]int64{}
	for topic := range must(admin.ListTopics()) {
		partitions[topic] = must(client.Partitions(topic))
		for _, partition := range partitions[topic] {
			ends[topic] = append(ends[topic], must(client.GetOffset(topic, partition, sarama.OffsetNewest)))
		}
	}
	for group := range must(admin.ListConsumerGroups()) {
		for topic, commits := range must(admin.ListConsumerGroupOffsets(group, partitions)).Blocks {
			lag, isRead := int64(0), false
			for partition, commit := range commits {
				lag += ends[topic][partition] - max(commit.Offset, 0)
				isRead = isRead || 0 <= commit.Offset
			}
			if isRead {
				fmt.Printf("%s\t%s\t%d\n", group, topic, lag)
			}
		}
	}
}
