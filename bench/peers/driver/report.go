package main

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

type report struct {
	ElapsedMs   int64   `json:"elapsed_ms"`
	Put         summary `json:"put"`
	Get         summary `json:"get"`
	Change      summary `json:"change"`
	ServerCPUUs int64   `json:"server_cpu_us"`
	OwnCPUUs    int64   `json:"own_cpu_us"`
}

type summary struct {
	Operations int              `json:"operations"`
	Errors     int              `json:"errors"`
	LastError  string           `json:"last_error"`
	PerSecond  float64          `json:"per_second"`
	LatencyUs  map[string]int64 `json:"latency_us"`
}

// The latencies and errors of one kind of operation.
type latencies struct {
	mutex     sync.Mutex
	all       []time.Duration
	errors    int
	lastError string
}

func (l *latencies) record(began time.Time, err error) {
	latency := time.Since(began)
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if err != nil {
		l.errors++
		l.lastError = err.Error()
		return
	}
	l.all = append(l.all, latency)
}

func (l *latencies) reset() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.all, l.errors, l.lastError = nil, 0, ""
}

func (l *latencies) summarize(elapsed time.Duration) summary {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	slices.Sort(l.all)
	percentile := func(percent int) int64 {
		if len(l.all) == 0 {
			return 0
		}
		return l.all[(len(l.all)*percent-1)/100].Microseconds()
	}
	return summary{
		Operations: len(l.all),
		Errors:     l.errors,
		LastError:  l.lastError,
		PerSecond:  float64(len(l.all)) / elapsed.Seconds(),
		LatencyUs:  map[string]int64{"p50": percentile(50), "p99": percentile(99)},
	}
}

// processorTime adds up the user and system time of the processes with these comma-separated ids.
func processorTime(pids string) (time.Duration, error) {
	const tick = 10 * time.Millisecond
	var total time.Duration
	for pid := range strings.FieldsFuncSeq(pids, func(r rune) bool { return r == ',' }) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%s/stat", pid))
		if err != nil {
			return 0, err
		}
		// `man 5 proc`: fields 14 and 15. The name before them may contain spaces.
		for _, field := range bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])[11:13] {
			ticks, err := strconv.Atoi(string(field))
			if err != nil {
				return 0, err
			}
			total += time.Duration(ticks) * tick
		}
	}
	return total, nil
}
