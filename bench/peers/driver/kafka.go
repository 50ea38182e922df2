package main

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const partitions = 16

// kafkaStore is an idempotent producer of records with keys, at acks=all, without lingering or compression.
type kafkaStore struct {
	unsupported
	addresses []string
	producer  *kgo.Client
}

func openKafka(ctx context.Context, addresses []string) (store, error) {
	producer, err := kgo.NewClient(
		kgo.SeedBrokers(addresses...),
		kgo.DefaultProduceTopic(name),
		kgo.RequiredAcks(kgo.AllISRAcks()),
		kgo.ProducerLinger(0),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.ProducerBatchMaxBytes(2<<20),
	)
	if err != nil {
		return nil, err
	}
	if err := createTopic(ctx, kadm.NewClient(producer)); err != nil {
		producer.Close()
		return nil, err
	}
	return &kafkaStore{addresses: addresses, producer: producer}, nil
}

// createTopic succeeds once each partition has a leader that answers.
func createTopic(ctx context.Context, admin *kadm.Client) error {
	configs := map[string]*string{"min.insync.replicas": new("2"), "max.message.bytes": new("2097152")}
	if _, err := admin.CreateTopic(ctx, partitions, 3, configs, name); err != nil && !errors.Is(err, kerr.TopicAlreadyExists) {
		return err
	}
	ends, err := admin.ListEndOffsets(ctx, name)
	return errors.Join(err, ends.Error())
}

func (s *kafkaStore) put(ctx context.Context, key string, value []byte) error {
	return s.producer.ProduceSync(ctx, &kgo.Record{Key: []byte(key), Value: value}).FirstErr()
}

func (s *kafkaStore) follow(ctx context.Context, arrived func([]byte), failed func(error)) error {
	ends, err := kadm.NewClient(s.producer).ListEndOffsets(ctx, name)
	if err = errors.Join(err, ends.Error()); err != nil {
		return err
	}
	consumer, err := kgo.NewClient(kgo.SeedBrokers(s.addresses...), kgo.ConsumePartitions(ends.KOffsets()))
	if err != nil {
		return err
	}
	go func() {
		for {
			fetches := consumer.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				failed(err)
				return
			}
			fetches.EachRecord(func(record *kgo.Record) { arrived(record.Value) })
		}
	}()
	return nil
}
