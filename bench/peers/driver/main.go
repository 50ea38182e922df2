// The load generator for Starling's peers. It has the arguments, the workloads and the JSON report of
// `starling-bench load`, as far as bench/peers/run uses them.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"time"
)

// A store is a client of one system. All workers share it.
type store interface {
	put(ctx context.Context, key string, value []byte) error
	// get fails if the key is missing.
	get(ctx context.Context, key string) ([]byte, error)
	// appendTo writes on the condition that the key is as the previous call left it. Calls for one key never overlap.
	appendTo(ctx context.Context, key string, value []byte) error
	// follow returns once it has subscribed. From then on it passes each new value to arrived, or an error to failed.
	follow(ctx context.Context, arrived func([]byte), failed func(error)) error
}

// A scanner is a store that has its keys in order.
type scanner interface {
	scan(ctx context.Context, from string, rows int64) error
}

// A bank is a store that has transactions.
type bank interface {
	// transfer moves 1 from one key to another. A missing key counts as 0.
	transfer(ctx context.Context, from, to string) error
}

const scanRows = 10

// unsupported has the operations that a system may lack.
type unsupported struct{}

func (unsupported) get(context.Context, string) ([]byte, error) { return nil, errors.ErrUnsupported }

func (unsupported) appendTo(context.Context, string, []byte) error { return errors.ErrUnsupported }

func (unsupported) follow(context.Context, func([]byte), func(error)) error {
	return errors.ErrUnsupported
}

var errConflict = errors.New("the condition of a write does not hold")

// The name of the table, bucket, stream or topic.
const name = "bench"

// Each creates what it writes to, unless that exists.
var systems = map[string]func(ctx context.Context, addresses []string) (store, error){
	"cassandra": openCassandra,
	"etcd":      openEtcd,
	"kafka":     openKafka,
	"nats":      openNats,
	"valkey":    openValkey,
}

const (
	startTimeout   = 90 * time.Second
	attemptTimeout = 5 * time.Second
	requestTimeout = 30 * time.Second
)

type settings struct {
	system, connect, workload, keys, pids       string
	keyCount, keySize, valueSize, clients, rate int
	seconds, warmUp, batch                      int
	follow                                      bool
}

func main() {
	var s settings
	flag.StringVar(&s.system, "system", "", "cassandra, etcd, kafka, nats or valkey")
	flag.StringVar(&s.connect, "connect", "", "comma-separated addresses; Valkey's primary is the first")
	flag.StringVar(&s.workload, "workload", "put", "put, get, scan, conditional, jobs, transfers, or fill: write each key once")
	flag.StringVar(&s.keys, "keys", "uniform", "how keys are chosen: uniform or sequential")
	flag.StringVar(&s.pids, "pid", "", "comma-separated ids of the processes whose processor time is reported")
	flag.IntVar(&s.keyCount, "key-count", 100_000, "number of different keys")
	flag.IntVar(&s.keySize, "key-size", 16, "size of a key, in bytes")
	flag.IntVar(&s.valueSize, "value-size", 256, "size of a value, in bytes; at least 8")
	flag.IntVar(&s.clients, "clients", 64, "number of workers, each with one request in flight")
	flag.IntVar(&s.batch, "batch", 100, "most jobs in one request of a worker")
	flag.IntVar(&s.rate, "rate", 0, "requests per second, instead of workers")
	flag.IntVar(&s.seconds, "seconds", 10, "duration of the measurement")
	flag.IntVar(&s.warmUp, "warm-up", 2, "seconds of load before it")
	flag.BoolVar(&s.follow, "follow", false, "measure when each put arrives at a consumer")
	flag.Parse()
	// The generator shares the cores with the nodes. Further threads would spin while they look for work, and a small heap
	// would be collected many times a second. Both would lower the rate that is measured.
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	if err := run(s); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", s.system, err)
		os.Exit(1)
	}
}

func run(s settings) error {
	client, err := open(s)
	if err != nil {
		return err
	}
	load := newLoad(s, client)
	if s.workload == "fill" {
		return load.fill()
	}
	report, err := load.measure()
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(report)
}

// open tries until the cluster has formed.
func open(s settings) (store, error) {
	connect, ok := systems[s.system]
	if !ok {
		return nil, errors.New("no such system")
	}
	deadline := time.Now().Add(startTimeout)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
		client, err := connect(ctx, strings.Split(s.connect, ","))
		cancel()
		if err == nil || time.Now().After(deadline) {
			return client, err
		}
		time.Sleep(250 * time.Millisecond)
	}
}
