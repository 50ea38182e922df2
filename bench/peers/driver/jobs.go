package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// A queuer is a store that can hand out all its writes as jobs.
type queuer interface {
	newQueue(ctx context.Context) (queue, error)
}

type queue interface {
	// finishBatch takes up to size jobs, and returns their number once their acknowledgements are confirmed.
	finishBatch(ctx context.Context, size int) (int, error)
	remove(ctx context.Context) error
}

// How long a worker waits for jobs before it looks whether its pass is over.
const jobsWait = 20 * time.Millisecond

// drainQueues works through the writes, over and over, each time with a new queue.
func (l *load) drainQueues(end time.Time) {
	for time.Now().Before(end) {
		if err := l.drainQueue(end); err != nil {
			l.gets.record(time.Now(), err)
			return
		}
	}
}

// drainQueue works until each key's job is done, or until the end.
func (l *load) drainQueue(end time.Time) error {
	store, ok := l.store.(queuer)
	if !ok {
		return errors.ErrUnsupported
	}
	ctx, cancel := context.WithDeadline(context.Background(), end.Add(requestTimeout))
	defer cancel()
	jobs, err := store.newQueue(ctx)
	if err != nil {
		return err
	}
	var done atomic.Int64
	l.inWorkers(func(int, *rand.ChaCha8) {
		for began := time.Now(); done.Load() < int64(l.keyCount) && began.Before(end); began = time.Now() {
			count, err := jobs.finishBatch(ctx, l.batch)
			if err != nil {
				l.gets.record(began, err)
				return
			}
			done.Add(int64(count))
			for range count {
				l.gets.record(began, nil)
			}
		}
	})
	return jobs.remove(ctx)
}
