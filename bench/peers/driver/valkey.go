package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/redis/go-redis/v9"
)

// valkeyStore has a connection to the primary for each request in flight, because WAIT blocks its connection.
type valkeyStore struct {
	client *redis.Client
	// Keys have no stream of changes, so with a consumer each put goes to a stream instead.
	isFollowed bool
	previous   []byte
}

func openValkey(ctx context.Context, addresses []string) (store, error) {
	client := redis.NewClient(&redis.Options{Addr: addresses[0], PoolSize: 512, ReadTimeout: requestTimeout, MaxRetries: -1})
	replication, err := client.Info(ctx, "replication").Result()
	if err == nil && strings.Count(replication, "state=online") < len(addresses)-1 {
		err = errors.New("a replica is missing")
	}
	if err != nil {
		client.Close()
		return nil, err
	}
	return &valkeyStore{client: client}, nil
}

// write sends a command and WAIT 1 together.
func (s *valkeyStore) write(ctx context.Context, command ...any) error {
	pipeline := s.client.Pipeline()
	pipeline.Do(ctx, command...)
	wait := pipeline.Do(ctx, "WAIT", 1, requestTimeout.Milliseconds())
	if _, err := pipeline.Exec(ctx); err != nil {
		return err
	}
	replicas, err := wait.Int()
	if err == nil && replicas < 1 {
		return errors.New("no replica has the write")
	}
	return err
}

func (s *valkeyStore) put(ctx context.Context, key string, value []byte) error {
	if s.isFollowed {
		return s.write(ctx, "XADD", name, "*", key, value)
	}
	return s.write(ctx, "SET", key, value)
}

func (s *valkeyStore) get(ctx context.Context, key string) ([]byte, error) {
	return s.client.Get(ctx, key).Bytes()
}

func (s *valkeyStore) appendTo(ctx context.Context, key string, value []byte) error {
	command := []any{"SET", key, value}
	if s.previous != nil {
		command = append(command, "IFEQ", s.previous)
	}
	s.previous = value
	err := s.write(ctx, command...)
	if errors.Is(err, redis.Nil) {
		return errConflict
	}
	return err
}

func (s *valkeyStore) follow(ctx context.Context, arrived func([]byte), failed func(error)) error {
	s.isFollowed = true
	go func() {
		for last := "$"; ; {
			streams, err := s.client.XRead(ctx, &redis.XReadArgs{Streams: []string{name, last}}).Result()
			if err != nil {
				failed(err)
				return
			}
			for _, entry := range streams[0].Messages {
				last = entry.ID
				for _, value := range entry.Values {
					arrived(fmt.Append(nil, value))
				}
			}
		}
	}()
	return nil
}
