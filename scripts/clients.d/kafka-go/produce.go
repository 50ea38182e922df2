// Stores each line of the input: a key and a value with a tab between them.
//
// By default kafka-go deals records out to all partitions and waits for no answer. To keep the order of each key and
// lose nothing, set Balancer to &kafka.Murmur2Balancer{} and RequiredAcks to kafka.RequireAll.
package main

import (
	"bufio"
	"context"
	"log"
	"os"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	servers, topic := os.Args[1], os.Args[2]
	writer := &kafka.Writer{Addr: kafka.TCP(strings.Split(servers, ",")...), Topic: topic}
	defer writer.Close()
	records := make(chan kafka.Message, 1000)
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			key, value, _ := strings.Cut(input.Text(), "\t")
			record := kafka.Message{Headers: []kafka.Header{{Key: "source", Value: []byte("kafka-go")}}}
			if key != "" {
				record.Key = []byte(key)
			}
			// A key without a value is deleted.
			if value != "" {
				record.Value = []byte(value)
			}
			records <- record
		}
		close(records)
	}()
	for first := range records {
		// A write takes up to a second, so it gets all records that wait.
		batch := []kafka.Message{first}
		for range len(records) {
			batch = append(batch, <-records)
		}
		if err := writer.WriteMessages(context.Background(), batch...); err != nil {
			log.Fatal(err)
		}
	}
}
