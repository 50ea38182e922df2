package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"

	"github.com/redis/go-redis/v9"
)

var errNoReplica = errors.New("no replica has the write")

// valkeyStore has a connection to the primary for each request in flight, because WAIT blocks its connection.
type valkeyStore struct {
	client *redis.Client
	// Keys have no stream of changes, so with a consumer each put goes to a stream instead.
	isFollowed bool
	previous   []byte
	// Idle connections for SET and GET. The library takes twice as much processor time for those as Valkey does.
	idle    chan *valkeyLink
	address string
}

// A valkeyLink is a connection that sends commands as they are.
type valkeyLink struct {
	connection net.Conn
	reader     *bufio.Reader
	request    []byte
}

func (l *valkeyLink) add(name string, arguments ...[]byte) {
	l.request = fmt.Appendf(l.request, "*%d\r\n$%d\r\n%s\r\n", 1+len(arguments), len(name), name)
	for _, argument := range arguments {
		l.request = append(strconv.AppendInt(append(l.request, '$'), int64(len(argument)), 10), "\r\n"...)
		l.request = append(append(l.request, argument...), "\r\n"...)
	}
}

// reply reads a reply of the expected kind, and returns the rest of its first line.
func (l *valkeyLink) reply(kind byte) (string, error) {
	line, err := l.reader.ReadString('\n')
	if err == nil && line[0] != kind {
		err = fmt.Errorf("unexpected reply %q", line)
	}
	if err != nil {
		return "", err
	}
	return strings.TrimSpace(line[1:]), nil
}

// exchange sends the commands that `send` adds, on an idle connection or a new one, and calls `receive`.
func (s *valkeyStore) exchange(send func(*valkeyLink), receive func(*valkeyLink) error) error {
	var link *valkeyLink
	select {
	case link = <-s.idle:
	default:
		connection, err := net.Dial("tcp", s.address)
		if err != nil {
			return err
		}
		link = &valkeyLink{connection: connection, reader: bufio.NewReader(connection)}
	}
	link.request = link.request[:0]
	send(link)
	_, err := link.connection.Write(link.request)
	if err == nil {
		err = receive(link)
	}
	if err != nil {
		return errors.Join(err, link.connection.Close())
	}
	s.idle <- link
	return nil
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
	return &valkeyStore{client: client, idle: make(chan *valkeyLink, 1<<16), address: addresses[0]}, nil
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
		return errNoReplica
	}
	return err
}

func (s *valkeyStore) put(ctx context.Context, key string, value []byte) error {
	if s.isFollowed {
		return s.write(ctx, "XADD", name, "*", key, value)
	}
	send := func(link *valkeyLink) {
		link.add("SET", []byte(key), value)
		link.add("WAIT", []byte("1"), strconv.AppendInt(nil, requestTimeout.Milliseconds(), 10))
	}
	return s.exchange(send, func(link *valkeyLink) error {
		if _, err := link.reply('+'); err != nil {
			return err
		}
		replicas, err := link.reply(':')
		if replicas == "0" {
			return errNoReplica
		}
		return err
	})
}

func (s *valkeyStore) get(_ context.Context, key string) (value []byte, err error) {
	send := func(link *valkeyLink) { link.add("GET", []byte(key)) }
	err = s.exchange(send, func(link *valkeyLink) error {
		text, err := link.reply('$')
		if err != nil {
			return err
		}
		size, err := strconv.ParseUint(text, 10, 31)
		if err != nil {
			return fmt.Errorf("key %s is missing", key)
		}
		line := make([]byte, size+2)
		_, err = io.ReadFull(link.reader, line)
		value = line[:size]
		return err
	})
	return value, err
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
