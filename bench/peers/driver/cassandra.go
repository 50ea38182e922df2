package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strconv"

	"github.com/gocql/gocql"
)

// cassandraStore reads and writes at QUORUM. Each node has all keys, so any of them is the best coordinator.
type cassandraStore struct {
	unsupported
	// One for each node, because the client takes nodes with the same IP address for one.
	sessions []*gocql.Session
	version  int64
}

var cassandraSchema = []string{
	"CREATE KEYSPACE IF NOT EXISTS bench WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
	"CREATE TABLE IF NOT EXISTS bench.items (key text PRIMARY KEY, value blob, version bigint)",
}

func openCassandra(ctx context.Context, addresses []string) (store, error) {
	s := &cassandraStore{}
	if err := s.connect(ctx, addresses); err != nil {
		for _, session := range s.sessions {
			session.Close()
		}
		return nil, err
	}
	return s, nil
}

func (s *cassandraStore) connect(ctx context.Context, addresses []string) error {
	for _, address := range addresses {
		session, err := sessionWith(address)
		if err != nil {
			return err
		}
		s.sessions = append(s.sessions, session)
	}
	for _, statement := range cassandraSchema {
		if err := s.sessions[0].Query(statement).WithContext(ctx).Exec(); err != nil {
			return err
		}
	}
	// This fails until each node knows the table and the two others.
	for _, session := range s.sessions {
		probe := session.Query("SELECT value FROM bench.items WHERE key = 'none'").Consistency(gocql.All)
		if err := probe.WithContext(ctx).Exec(); err != nil {
			return err
		}
		var nodes int
		if err := session.Query("SELECT count(*) FROM system.peers_v2").WithContext(ctx).Scan(&nodes); err != nil {
			return err
		}
		if nodes < len(addresses)-1 {
			return errors.New("a node is missing")
		}
	}
	return nil
}

func sessionWith(address string) (*gocql.Session, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	cluster := gocql.NewCluster(host)
	if cluster.Port, err = strconv.Atoi(port); err != nil {
		return nil, err
	}
	cluster.ProtoVersion = 4
	cluster.Consistency = gocql.Quorum
	cluster.Timeout = requestTimeout
	cluster.DisableInitialHostLookup = true
	cluster.Events.DisableNodeStatusEvents = true
	cluster.Events.DisableTopologyEvents = true
	// By default each request waits up to 200 us for others to share its packet.
	cluster.WriteCoalesceWaitTime = 0
	return cluster.CreateSession()
}

func (s *cassandraStore) query(ctx context.Context, statement string, values ...any) *gocql.Query {
	return s.sessions[rand.IntN(len(s.sessions))].Query(statement, values...).WithContext(ctx)
}

func (s *cassandraStore) put(ctx context.Context, key string, value []byte) error {
	return s.query(ctx, "INSERT INTO bench.items (key, value) VALUES (?, ?)", key, value).Exec()
}

func (s *cassandraStore) get(ctx context.Context, key string) (value []byte, err error) {
	err = s.query(ctx, "SELECT value FROM bench.items WHERE key = ?", key).Scan(&value)
	return value, err
}

// appendTo keeps to one coordinator, whose ballots do not compete.
func (s *cassandraStore) appendTo(ctx context.Context, key string, value []byte) error {
	const update = "UPDATE bench.items SET value = ?, version = ? WHERE key = ? IF version = ?"
	var expected *int64
	if s.version > 0 {
		expected = &s.version
	}
	var found int64
	applied, err := s.sessions[0].Query(update, value, s.version+1, key, expected).WithContext(ctx).ScanCAS(&found)
	if err != nil {
		return err
	}
	if !applied {
		s.version = found
		return errConflict
	}
	s.version++
	return nil
}
