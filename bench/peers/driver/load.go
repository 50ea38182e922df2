package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A load writes and reads in a closed loop, where each worker waits for its answer, or in an open loop at a fixed rate.
type load struct {
	settings
	store store
	drawn atomic.Int64
	// Values begin with the time since then at which their put was due.
	epoch               time.Time
	puts, gets, changes latencies
}

func newLoad(s settings, client store) *load {
	return &load{settings: s, store: client, epoch: time.Now()}
}

func newRandom() *rand.ChaCha8 {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], rand.Uint64())
	return rand.NewChaCha8(seed)
}

func (l *load) key(number int) string { return fmt.Sprintf("%0*d", l.keySize, number) }

func (l *load) nextKey() string {
	if l.keys == "sequential" {
		return l.key(int(l.drawn.Add(1)-1) % l.keyCount)
	}
	return l.key(rand.IntN(l.keyCount))
}

func (l *load) value(random *rand.ChaCha8, due time.Time) []byte {
	value := make([]byte, l.valueSize)
	random.Read(value)
	binary.LittleEndian.PutUint64(value, uint64(due.Sub(l.epoch)))
	return value
}

func (l *load) recordArrival(value []byte) {
	l.changes.record(l.epoch.Add(time.Duration(binary.LittleEndian.Uint64(value))), nil)
}

// fill writes each key once.
func (l *load) fill() error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	l.inWorkers(func(worker int, random *rand.ChaCha8) {
		for number := worker; number < l.keyCount && ctx.Err() == nil; number += l.clients {
			request, cancel := context.WithTimeout(ctx, requestTimeout)
			if err := l.store.put(request, l.key(number), l.value(random, time.Now())); err != nil {
				fail(err)
			}
			cancel()
		}
	})
	return context.Cause(ctx)
}

func (l *load) measure() (report, error) {
	// A consumer that has failed costs nothing, which would flatter the result.
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	if l.follow {
		if err := l.store.follow(ctx, l.recordArrival, fail); err != nil {
			return report{}, err
		}
	}
	l.run(l.warmUp)
	before, err := processorTime(l.pids)
	if err != nil {
		return report{}, err
	}
	self := strconv.Itoa(os.Getpid())
	ownBefore, err := processorTime(self)
	if err != nil {
		return report{}, err
	}
	for _, measured := range []*latencies{&l.puts, &l.gets, &l.changes} {
		measured.reset()
	}
	began := time.Now()
	l.run(l.seconds)
	elapsed := time.Since(began)
	after, err := processorTime(l.pids)
	ownAfter, ownErr := processorTime(self)
	return report{
		ElapsedMs:   elapsed.Milliseconds(),
		Change:      l.changes.summarize(elapsed),
		Put:         l.puts.summarize(elapsed),
		Get:         l.gets.summarize(elapsed),
		ServerCPUUs: (after - before).Microseconds(),
		OwnCPUUs:    (ownAfter - ownBefore).Microseconds(),
	}, errors.Join(err, ownErr, context.Cause(ctx))
}

func (l *load) run(seconds int) {
	if l.rate > 0 {
		l.openLoop(seconds)
		return
	}
	end := time.Now().Add(time.Duration(seconds) * time.Second)
	if l.workload == "jobs" {
		l.drainQueues(end)
		return
	}
	l.inWorkers(func(_ int, random *rand.ChaCha8) {
		for now := time.Now(); now.Before(end); now = time.Now() {
			l.next(random, now)()
		}
	})
}

func (l *load) inWorkers(work func(worker int, random *rand.ChaCha8)) {
	var workers sync.WaitGroup
	for worker := range l.clients {
		workers.Go(func() { work(worker, newRandom()) })
	}
	workers.Wait()
}

// openLoop measures from when a request was due, so that a slow answer cannot hide the requests behind it.
func (l *load) openLoop(seconds int) {
	var requests sync.WaitGroup
	began, random := time.Now(), newRandom()
	for number := range seconds * l.rate {
		due := began.Add(time.Duration(number) * time.Second / time.Duration(l.rate))
		sleepUntil(due)
		requests.Go(l.next(random, due))
	}
	requests.Wait()
}

// sleepUntil sleeps in the kernel. Go's own timers are up to a millisecond late, which would count as the servers' latency.
func sleepUntil(due time.Time) {
	for left := time.Until(due); left > 0; left = time.Until(due) {
		pause := syscall.NsecToTimespec(left.Nanoseconds())
		// A signal ends the sleep early, and the loop then sleeps for the rest.
		_ = syscall.Nanosleep(&pause, nil)
	}
}

// next draws a request, and returns the function that sends and records it.
func (l *load) next(random *rand.ChaCha8, due time.Time) func() {
	key := l.nextKey()
	var value []byte
	if l.workload != "get" && l.workload != "scan" {
		value = l.value(random, due)
	}
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		switch l.workload {
		case "get":
			_, err := l.store.get(ctx, key)
			l.gets.record(due, err)
		case "scan":
			err := errors.ErrUnsupported
			if ordered, ok := l.store.(scanner); ok {
				err = ordered.scan(ctx, key, scanRows)
			}
			l.gets.record(due, err)
		case "put":
			l.puts.record(due, l.store.put(ctx, key, value))
		case "conditional":
			l.puts.record(due, l.store.appendTo(ctx, key, value))
		case "transfers":
			err := errors.ErrUnsupported
			if accounts, ok := l.store.(bank); ok {
				from := rand.IntN(l.keyCount)
				to := (from + 1 + rand.IntN(l.keyCount-1)) % l.keyCount
				err = accounts.transfer(ctx, "account"+l.key(from), "account"+l.key(to))
			}
			l.puts.record(due, err)
		default:
			l.puts.record(due, fmt.Errorf("no such workload: %s", l.workload))
		}
	}
}
