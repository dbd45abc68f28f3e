package conformance

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

// workerVariable names the environment variable that holds a workerConfig in JSON. Setting it turns
// the test binary into a worker.
const workerVariable = "KVONCE_CONFORMANCE_WORKER"

const (
	concurrency  = 8
	lease        = 6 * time.Second
	shortLease   = 3 * time.Second // for cases that wait for a lease to expire
	closeTimeout = 5 * time.Second
)

// workerConfig configures a worker process. The consumer has the same name as the queue. README.md
// describes its JSON form for workers in other languages.
type workerConfig struct {
	Endpoint      Endpoint
	Settings      string   // from Store.NewConsumer
	HTTPEndpoints []string // the cluster's URLs; nil with another store
	Downstream    string   // URL
	External      bool
	ReadFirst     bool // append by calling Work.Get and then writing the key
	AckEarly      bool
	Breaker       bool
	Concurrency   int
	MaxAttempts   int
	MaxPending    int // 0 for the default
	MaxCrashes    int // 0 for the default
	Lease         time.Duration
	DrainTimeout  time.Duration
	ReportFile    string // if set, the worker replays the dead letters and writes its report there
}

// Main runs a package's tests and returns. In a worker process, it runs the worker and exits.
func Main(m *testing.M, connect Connect) { MainWithStore(m, connect, openCluster) }

// MainWithStore is [Main] for the tests that call [RunWithStore].
func MainWithStore(m *testing.M, connect Connect, open OpenStore) {
	encoded := os.Getenv(workerVariable)
	if encoded == "" {
		runTests(m)
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		log.Fatal("the test process has exited")
	}()
	var config workerConfig
	if err := json.Unmarshal([]byte(encoded), &config); err != nil {
		log.Fatal(err)
	}
	if err := config.run(connect, open); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

// runTests runs the tests and leaves it to the testing package to exit the process, so that
// TestMain can still stop its servers.
func runTests(m *testing.M) {
	if code := clustertest.Main(m); code != 0 && !flag.Parsed() {
		os.Exit(code) // setup failed before m.Run, so the testing package would report success
	}
}

func (c workerConfig) run(connect Connect, open OpenStore) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, func() { emit(eventDraining, "") })
	source, disconnect, err := connect(context.Background(), c.Endpoint)
	if err != nil {
		return err
	}
	defer disconnect()
	consumer, err := open(ctx, Worker{Consumer: c.Endpoint.Queue, Settings: c.Settings, MaxAttempts: c.MaxAttempts, config: c})
	if err != nil {
		return err
	}
	if c.ReportFile != "" {
		return c.replay(ctx, consumer, source)
	}
	if c.AckEarly {
		source = earlyAckSource{source}
	}
	return consumer.Run(ctx, observedSource{source}, c.runOptions()...)
}

func (c workerConfig) replay(ctx context.Context, consumer Consumer, source client.Source) error {
	deadLetters, ok := source.(client.DeadLetterSource)
	if !ok {
		return fmt.Errorf("%T does not support Replay", source)
	}
	report, err := consumer.Replay(ctx, deadLetters, c.runOptions()...)
	if err != nil {
		return err
	}
	encoded, err := json.Marshal(report)
	return errors.Join(err, os.WriteFile(c.ReportFile, encoded, 0o600))
}

func (c workerConfig) runOptions() []client.RunOption {
	options := []client.RunOption{client.WithConcurrency(c.Concurrency), client.WithDrainTimeout(c.DrainTimeout)}
	if c.Breaker {
		options = append(options, client.WithBreaker(time.Hour))
	}
	if c.MaxPending > 0 {
		options = append(options, client.WithMaxPending(c.MaxPending))
	}
	if c.MaxCrashes > 0 {
		options = append(options, client.WithMaxCrashes(c.MaxCrashes))
	}
	return options
}

// call calls the downstream service and acts on its response. The call is a side effect only if it
// has an idempotency key.
func (w Worker) call(ctx context.Context, m client.Message, idempotencyKey string) (Change, error) {
	defer emit(eventHandled, m.Key)
	id := messageID(m.Key, m.Body)
	r, err := post(ctx, w.config.Downstream+"?"+url.Values{"id": {id}, "idempotency-key": {idempotencyKey}}.Encode())
	if err != nil {
		return Change{}, err
	}
	switch r {
	case accept, badTxn:
		return Change{ID: id, Fail: r == badTxn}, nil
	case reject:
		return Change{}, client.GiveUp(client.NotSent(errors.New("not a valid header value:\r\n\x00\xff")))
	case fail:
		return Change{}, client.NotSent(errors.New("connection refused"))
	case retryLater:
		return Change{}, client.RetryLater(client.NotSent(errors.New("connection refused")))
	case crash:
		panic("handler bug")
	case die:
		return Change{}, killSelf(m.Key)
	}
	return Change{}, fmt.Errorf("downstream response: %s", r)
}

// killSelf ends the process as an out-of-memory kill would. It returns only if that fails.
func killSelf(key string) error {
	emit(eventDying, key)
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Kill()
	}
	if err != nil {
		return err
	}
	select {} // the signal may take a moment
}

func post(ctx context.Context, target string) (response, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, nil)
	if err != nil {
		return "", err
	}
	reply, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(reply.Body)
	return response(body), errors.Join(err, reply.Body.Close())
}
