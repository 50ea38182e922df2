package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	etcd "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// etcdStore sends its requests to the leader, which saves each a hop.
type etcdStore struct {
	client   *etcd.Client
	revision int64
}

func openEtcd(ctx context.Context, addresses []string) (store, error) {
	for _, address := range addresses {
		client, err := etcd.New(etcd.Config{Endpoints: []string{address}, Logger: zap.NewNop()})
		if err != nil {
			return nil, err
		}
		status, err := client.Status(ctx, address)
		if err == nil && status.Leader == status.Header.MemberId {
			return &etcdStore{client: client}, nil
		}
		client.Close()
	}
	return nil, errors.New("no node is the leader")
}

func (s *etcdStore) put(ctx context.Context, key string, value []byte) error {
	_, err := s.client.Put(ctx, key, string(value))
	return err
}

func (s *etcdStore) get(ctx context.Context, key string) ([]byte, error) {
	found, err := s.client.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	if len(found.Kvs) == 0 {
		return nil, fmt.Errorf("key %s is missing", key)
	}
	return found.Kvs[0].Value, nil
}

// scan names the end of its range, because etcd counts all keys up to there whatever the limit.
func (s *etcdStore) scan(ctx context.Context, from string, rows int64) error {
	number, err := strconv.ParseInt(from, 10, 64)
	if err != nil {
		return err
	}
	_, err = s.client.Get(ctx, from, etcd.WithRange(fmt.Sprintf("%0*d", len(from), number+rows)))
	return err
}

func (s *etcdStore) appendTo(ctx context.Context, key string, value []byte) error {
	if s.revision == 0 {
		written, err := s.client.Put(ctx, key, "")
		if err != nil {
			return err
		}
		s.revision = written.Header.Revision
	}
	unchanged := etcd.Compare(etcd.ModRevision(key), "=", s.revision)
	written, err := s.client.Txn(ctx).If(unchanged).Then(etcd.OpPut(key, string(value))).Commit()
	if err != nil {
		return err
	}
	if !written.Succeeded {
		return errConflict
	}
	s.revision = written.Header.Revision
	return nil
}

// transfer gets the new balances with each conflict, so a retry costs one more request.
func (s *etcdStore) transfer(ctx context.Context, from, to string) error {
	keys, amounts := []string{from, to}, []int{-1, 1}
	reads := []etcd.Op{etcd.OpGet(from), etcd.OpGet(to)}
	answer, err := s.client.Txn(ctx).Then(reads...).Commit()
	for err == nil {
		var unchanged []etcd.Cmp
		var writes []etcd.Op
		for place, key := range keys {
			balance, revision := 0, int64(0)
			for _, found := range answer.Responses[place].GetResponseRange().Kvs {
				if balance, err = strconv.Atoi(string(found.Value)); err != nil {
					return err
				}
				revision = found.ModRevision
			}
			unchanged = append(unchanged, etcd.Compare(etcd.ModRevision(key), "=", revision))
			writes = append(writes, etcd.OpPut(key, strconv.Itoa(balance+amounts[place])))
		}
		answer, err = s.client.Txn(ctx).If(unchanged...).Then(writes...).Else(reads...).Commit()
		if err == nil && answer.Succeeded {
			return nil
		}
	}
	return err
}

func (s *etcdStore) follow(ctx context.Context, arrived func([]byte), failed func(error)) error {
	responses := s.client.Watch(ctx, "", etcd.WithPrefix())
	go func() {
		for response := range responses {
			for _, event := range response.Events {
				arrived(event.Kv.Value)
			}
		}
		failed(errors.New("the watch has ended"))
	}()
	return nil
}
