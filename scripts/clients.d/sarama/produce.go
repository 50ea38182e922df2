// Stores each line of the input: a key and a value with a tab between them.
package main

import (
	"bufio"
	"log"
	"os"
	"strings"
	"sync"

	"github.com/IBM/sarama"
)

func main() {
	servers, topic := os.Args[1], os.Args[2]
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	producer, err := sarama.NewAsyncProducer(strings.Split(servers, ","), config)
	if err != nil {
		log.Fatal(err)
	}
	var unanswered sync.WaitGroup
	go func() {
		for range producer.Successes() {
			unanswered.Done()
		}
	}()
	go func() {
		for input := bufio.NewScanner(os.Stdin); input.Scan(); {
			key, value, _ := strings.Cut(input.Text(), "\t")
			header := sarama.RecordHeader{Key: []byte("source"), Value: []byte("sarama")}
			record := &sarama.ProducerMessage{Topic: topic, Headers: []sarama.RecordHeader{header}}
			if key != "" {
				record.Key = sarama.StringEncoder(key)
			}
			// A key without a value is deleted.
			if value != "" {
				record.Value = sarama.StringEncoder(value)
			}
			unanswered.Add(1)
			producer.Input() <- record
		}
		// A producer that is closing gives up the batches that it would otherwise retry.
		unanswered.Wait()
		producer.AsyncClose()
	}()
	for err := range producer.Errors() {
		log.Fatal(err)
	}
}
