package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// natsStore is a bucket of JetStream in files. It is connected to the bucket's leader, which saves each put a hop.
type natsStore struct {
	bucket jetstream.KeyValue
	stream jetstream.Stream
	// The last revision of each key that appendTo has written.
	revisions sync.Map
}

func openNats(ctx context.Context, addresses []string) (store, error) {
	var failures error
	for _, address := range addresses {
		connection, err := nats.Connect(address, nats.NoReconnect())
		if err != nil {
			return nil, err
		}
		bucket, err := bucketAtLeader(ctx, connection)
		if err == nil {
			return bucket, nil
		}
		failures = errors.Join(failures, err)
		connection.Close()
	}
	return nil, failures
}

func bucketAtLeader(ctx context.Context, connection *nats.Conn) (*natsStore, error) {
	streams, err := jetstream.New(connection)
	if err != nil {
		return nil, err
	}
	bucket, err := streams.KeyValue(ctx, name)
	if errors.Is(err, jetstream.ErrBucketNotFound) {
		bucket, err = streams.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: name, Replicas: 3})
	}
	if err != nil {
		return nil, err
	}
	stream, err := streams.Stream(ctx, "KV_"+name)
	if err != nil {
		return nil, err
	}
	if cluster := stream.CachedInfo().Cluster; cluster == nil || cluster.Leader != connection.ConnectedServerName() {
		return nil, errors.New("the node is not the leader")
	}
	return &natsStore{bucket: bucket, stream: stream}, nil
}

func (s *natsStore) put(ctx context.Context, key string, value []byte) error {
	_, err := s.bucket.Put(ctx, key, value)
	return err
}

func (s *natsStore) get(ctx context.Context, key string) ([]byte, error) {
	entry, err := s.bucket.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	return entry.Value(), nil
}

func (s *natsStore) appendTo(ctx context.Context, key string, value []byte) error {
	last, _ := s.revisions.Load(key)
	revision, _ := last.(uint64)
	// Revision 0 asks for a key that has never been written.
	revision, err := s.bucket.Update(ctx, key, value, revision)
	if err != nil {
		// The write may have taken effect all the same, so the next one needs the stored revision.
		if entry, readErr := s.bucket.Get(ctx, key); readErr == nil {
			s.revisions.Store(key, entry.Revision())
		}
		return err
	}
	s.revisions.Store(key, revision)
	return nil
}

func (s *natsStore) follow(ctx context.Context, arrived func([]byte), failed func(error)) error {
	watcher, err := s.bucket.WatchAll(ctx, jetstream.UpdatesOnly())
	if err != nil {
		return err
	}
	go func() {
		for entry := range watcher.Updates() {
			if entry != nil {
				arrived(entry.Value())
			}
		}
		failed(errors.New("the watch has ended"))
	}()
	return nil
}

// natsQueue is a durable pull consumer of the bucket's stream, with as many replicas as that has.
type natsQueue struct {
	stream   jetstream.Stream
	consumer jetstream.Consumer
}

func (s *natsStore) newQueue(ctx context.Context) (queue, error) {
	consumer, err := s.stream.CreateConsumer(ctx, jetstream.ConsumerConfig{
		Durable:   fmt.Sprint(name, time.Now().UnixMicro()),
		AckPolicy: jetstream.AckExplicitPolicy,
		// The default of 1,000 is less than the workers' batches together.
		MaxAckPending: -1,
	})
	return &natsQueue{s.stream, consumer}, err
}

// finishBatch awaits only the confirmation of the last acknowledgement: the server handles them in order.
func (q *natsQueue) finishBatch(ctx context.Context, size int) (int, error) {
	batch, err := q.consumer.Fetch(size, jetstream.FetchMaxWait(jobsWait))
	if err != nil {
		return 0, err
	}
	var jobs []jetstream.Msg
	for job := range batch.Messages() {
		jobs = append(jobs, job)
	}
	if len(jobs) == 0 {
		return 0, batch.Error()
	}
	for _, job := range jobs[:len(jobs)-1] {
		if err := job.Ack(); err != nil {
			return 0, err
		}
	}
	return len(jobs), jobs[len(jobs)-1].DoubleAck(ctx)
}

func (q *natsQueue) remove(ctx context.Context) error {
	return q.stream.DeleteConsumer(ctx, q.consumer.CachedInfo().Name)
}
