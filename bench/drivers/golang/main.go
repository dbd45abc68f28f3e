// Command golang is the driver of `bench breadth` for the Go clients, the HTTP APIs and the
// command-line clients. Package breadth describes its input and output.
//
// Usage: golang go|http|cli kvonce|etcd
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/harness"
)

// store has the calls that every interface has. The others are in optional interfaces.
type store interface {
	put(ctx context.Context, key string, value []byte) error
	get(ctx context.Context, key string) ([]byte, error)
	putAll(ctx context.Context, keys []string, value []byte) error
	list(ctx context.Context, prefix string) (keys int, err error)
}

type opener func(protocol.Job) (store, error)

var openers = map[[2]string]opener{
	{"go", "kvonce"}:   openKvonce,
	{"go", "etcd"}:     openEtcd,
	{"http", "kvonce"}: openKvonceHTTP,
	{"http", "etcd"}:   openEtcdHTTP,
	{"cli", "kvonce"}:  openKvclient,
	{"cli", "etcd"}:    openEtcdctl,
}

func main() {
	if len(os.Args) != 3 || openers[[2]string(os.Args[1:])] == nil {
		log.Fatal("usage: golang go|http|cli kvonce|etcd")
	}
	if err := serve(openers[[2]string(os.Args[1:])]); err != nil {
		log.Fatal(err)
	}
}

func serve(open opener) error {
	jobs, reports := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	stores := map[string]store{}
	for {
		var job protocol.Job
		err := jobs.Decode(&job)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if stores[job.Endpoint] == nil {
			if stores[job.Endpoint], err = open(job); err != nil {
				return err
			}
		}
		report, err := run(job, stores[job.Endpoint], open)
		if err != nil {
			return fmt.Errorf("%s: %w", job.Call, err)
		}
		if err := reports.Encode(report); err != nil {
			return err
		}
	}
}

func run(job protocol.Job, s store, open opener) (protocol.Report, error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c, err := newCaller(ctx, job, s, open)
	if err != nil {
		return protocol.Report{}, err
	}
	var mu sync.Mutex
	var latencies []float64
	request := func(ctx context.Context, _ int64) error {
		time.Sleep(duration(job.PauseSeconds))
		latency, err := c.call(ctx)
		mu.Lock()
		defer mu.Unlock()
		latencies = append(latencies, latency.Seconds())
		return err
	}
	commandCPU = 0
	load := harness.Load{InFlight: job.InFlight, Duration: duration(job.Seconds), Limit: int64(job.MaxCalls)}
	if _, err := load.Run(ctx, time.Minute, func(int) harness.Request { return request }); err != nil {
		return protocol.Report{}, err
	}
	if len(latencies) == 0 {
		return protocol.Report{}, errors.New("the job ended before its first call")
	}
	return protocol.Report{
		Calls:             len(latencies),
		MedianSeconds:     harness.Median(latencies),
		CommandCPUSeconds: commandCPU.Seconds(),
	}, nil
}

func duration(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }
