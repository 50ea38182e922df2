// Stores each line of the input: a key and a value with a tab between them.
package main

import (
	"bufio"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

func main() {
	servers, topic := os.Args[1], os.Args[2]
	producer, err := sarama.NewAsyncProducer(strings.Split(servers, ","), sarama.NewConfig())
	if err != nil {
		log.Fatal(err)
	}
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
			producer.Input() <- record
		}
		producer.AsyncClose()
	}()
	for err := range producer.Errors() {
		log.Fatal(err)
	}
}
