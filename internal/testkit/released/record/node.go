package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

const (
	pollInterval = 20 * time.Millisecond
	stopTimeout  = time.Minute
)

// node is a process of any kvnode version. It is configured through environment
// variables and accessed only through its public interfaces.
type node struct {
	env                []string
	programs           released.Programs
	clients, http      string            // listen addresses
	log                bytes.Buffer      // must not be read until the process has exited
	tokens             map[string]string // keyed by user name; empty if authentication is disabled
	exited             chan struct{}
	terminate, release func() // terminate stops the process, and release frees its ports.
}

// start starts a node on a new or existing data directory and waits until it is ready.
func start(ctx context.Context, programs released.Programs, dir string, flags ...string) (*node, error) {
	n, err := launch(ctx, programs, dir, flags)
	if err != nil {
		return nil, err
	}
	if err := n.await(ctx, "GET /readyz", hasCode(http.StatusOK)); err != nil {
		return nil, errors.Join(err, n.stop())
	}
	return n, nil
}

// launch starts the process of a single-node cluster, on free ports.
func launch(ctx context.Context, programs released.Programs, dir string, flags []string) (*node, error) {
	port, release, err := freeport.Reserve()
	if err != nil {
		return nil, err
	}
	m := member{id: "n1", dir: dir, port: port}
	m.initialCluster = m.founder()
	n, err := m.launch(ctx, programs, flags)
	if err != nil {
		release()
		return nil, err
	}
	n.release = release
	return n, nil
}

// member is a node's place in its cluster.
type member struct {
	id, dir, initialCluster string
	port                    int // The node listens on the three ports after this one.
}

func (m member) raftAddress() string { return freeport.Address(m.port + 2) }

// founder returns the member's entry in --initial-cluster.
func (m member) founder() string { return m.id + "=" + m.raftAddress() }

// launch starts the member's process.
func (m member) launch(ctx context.Context, programs released.Programs, flags []string) (*node, error) {
	n := &node{programs: programs, clients: freeport.Address(m.port + 1), http: freeport.Address(m.port + 3),
		exited: make(chan struct{}), release: func() {}}
	n.env = append(slices.DeleteFunc(os.Environ(), isKvonceEnv),
		"KVNODE_ID="+m.id, "KVNODE_DATA_DIR="+m.dir, "KVNODE_INITIAL_CLUSTER="+m.initialCluster,
		"KVNODE_LISTEN_RAFT="+m.raftAddress(), "KVNODE_ADVERTISE_RAFT="+m.raftAddress(),
		"KVNODE_LISTEN_CLIENT="+n.clients, "KVNODE_LISTEN_HTTP="+n.http, "KVNODE_OUTPUT=json",
		"KVNODE_ARCHIVE_RECORDS=4", // Use a low threshold, so that the session's few messages are archived.
		"KVCLIENT_ENDPOINTS="+n.clients, "KVCLIENT_OUTPUT=json", "KVCLIENT_TIMEOUT=1m")
	inner, cancel := context.WithCancel(ctx)
	n.terminate = cancel
	// With --parent-pipe, the node exits when this process exits.
	cmd := exec.CommandContext(inner, programs.Node, append([]string{"--parent-pipe"}, flags...)...)
	cmd.Env, cmd.Stderr, cmd.WaitDelay = n.env, &n.log, stopTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	_, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		cancel()
		return nil, err
	}
	go func() {
		_ = cmd.Wait() // The stop method checks the log for a clean exit.
		close(n.exited)
	}()
	return n, nil
}

// isKvonceEnv reports whether an environment variable configures kvnode or kvclient.
func isKvonceEnv(variable string) bool {
	return strings.HasPrefix(variable, "KVNODE_") || strings.HasPrefix(variable, "KVCLIENT_")
}

// stop stops the node gracefully.
func (n *node) stop() error {
	n.terminate()
	<-n.exited
	n.release()
	if !strings.Contains(n.log.String(), "msg=stopped") {
		return fmt.Errorf("the node did not stop cleanly:\n%s", &n.log)
	}
	return nil
}

// step is one user request: either a command line, or the method and path of an HTTP request.
type step struct {
	Request string `json:"request"`
	// Input is the command's standard input or the HTTP request body.
	Input string `json:"input,omitempty"`
	// Key is the value of the Idempotency-Key header.
	Key string `json:"key,omitempty"`
	// User is the user who sends the request if authentication is enabled. If User is empty, the
	// administrator sends the request.
	User string `json:"user,omitempty"`
	// Secret is the value of the Kvonce-Secret header.
	Secret string `json:"secret,omitempty"`
}

func (n *node) token(s step) string { return n.tokens[cmp.Or(s.User, administrator)] }

// result is the outcome of a step: the exit code or HTTP status, and the output or response body.
type result struct {
	Code int    `json:"code"`
	Text string `json:"text"`
}

func hasCode(code int) func(result) bool {
	return func(r result) bool { return r.Code == code }
}

func (n *node) do(ctx context.Context, s step) (result, error) {
	name, rest, _ := strings.Cut(s.Request, " ")
	switch name {
	case "kvclient":
		return n.run(ctx, n.programs.Client, s, strings.Fields(rest)...)
	case "kvnode":
		return n.run(ctx, n.programs.Node, s, strings.Fields(rest)...)
	}
	r, err := http.NewRequestWithContext(ctx, name, "http://"+n.http+rest, strings.NewReader(s.Input))
	if err != nil {
		return result{}, err
	}
	if s.Key != "" {
		r.Header.Set("Idempotency-Key", s.Key)
	}
	if s.Secret != "" {
		r.Header.Set("Kvonce-Secret", s.Secret)
	}
	if token := n.token(s); token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return result{}, err
	}
	text, err := io.ReadAll(response.Body)
	return result{response.StatusCode, string(text)}, errors.Join(err, response.Body.Close())
}

// exchanges runs the steps and returns each with its result.
func (n *node) exchanges(ctx context.Context, steps []step) (list []exchange, err error) {
	for _, s := range steps {
		a, err := n.do(ctx, s)
		if err != nil {
			return nil, err
		}
		list = append(list, exchange{s, a})
	}
	return list, nil
}

// must runs a step that has to succeed and returns its output.
func (n *node) must(ctx context.Context, s step) (string, error) {
	a, err := n.do(ctx, s)
	if err == nil && a.Code != 0 && a.Code != http.StatusOK {
		err = fmt.Errorf("%s: %d %s", s.Request, a.Code, a.Text)
	}
	return a.Text, err
}

func (n *node) run(ctx context.Context, program string, s step, args ...string) (result, error) {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env, cmd.Stdin = n.env, strings.NewReader(s.Input)
	if token := n.token(s); token != "" {
		cmd.Env = append(slices.Clip(n.env), "KVCLIENT_TOKEN="+token)
	}
	out, err := cmd.CombinedOutput()
	var exitErr *exec.ExitError
	if err != nil && !errors.As(err, &exitErr) {
		return result{}, err
	}
	return result{cmd.ProcessState.ExitCode(), string(out)}, nil
}

// await repeats a request until the given predicate accepts the result.
func (n *node) await(ctx context.Context, request string, good func(result) bool) error {
	return n.awaitStep(ctx, step{Request: request}, good)
}

func (n *node) awaitStep(ctx context.Context, s step, good func(result) bool) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		a, err := n.do(ctx, s)
		if err == nil && good(a) {
			return nil
		}
		select {
		case <-tick.C:
		case <-n.exited:
			return errors.New("the node has exited")
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), err, fmt.Errorf("%s: %d %s", s.Request, a.Code, a.Text))
		}
	}
}
