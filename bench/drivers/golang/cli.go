package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
)

// commandCPU is the CPU time of the current job's commands, which run one at a time.
var commandCPU time.Duration

// cli has the commands that kvclient and etcdctl share. Both programs are next to the driver.
type cli struct{ name, endpoint string }

func (c cli) run(ctx context.Context, input []byte, args ...string) ([]byte, error) {
	path := filepath.Join(filepath.Dir(os.Args[0]), c.name)
	cmd := exec.CommandContext(ctx, path, append([]string{"--endpoints", c.endpoint}, args...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // Other variables could override a default.
	cmd.Stdin, cmd.Stderr = bytes.NewReader(input), os.Stderr
	output, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w", cmd, err)
	}
	commandCPU += cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
	return output, nil
}

// occurrences runs a command, and returns how often a text occurs in its output.
func (c cli) occurrences(ctx context.Context, text string, args ...string) (int, error) {
	output, err := c.run(ctx, nil, args...)
	return bytes.Count(output, []byte(text)), err
}

func (c cli) lockAndUnlock(ctx context.Context, name string) error {
	return expectValue([]byte("held\n"), func() ([]byte, error) {
		return c.run(ctx, nil, "lock", name, "--", "echo", "held")
	})
}

func (c cli) start(ctx context.Context) error {
	_, err := c.run(ctx, nil, "version")
	return err
}

type kvclient struct{ cli }

func openKvclient(job protocol.Job) (store, error) {
	return kvclient{cli{"kvclient", job.Endpoint}}, nil
}

func (k kvclient) put(ctx context.Context, key string, value []byte) error {
	_, err := k.run(ctx, value, "put", key, "-")
	return err
}

func (k kvclient) get(ctx context.Context, key string) ([]byte, error) {
	return k.run(ctx, nil, "get", key)
}

func (k kvclient) putAll(ctx context.Context, keys []string, value []byte) error {
	txn, err := json.Marshal(kvonceTxn(keys, value))
	if err != nil {
		return err
	}
	_, err = k.run(ctx, txn, "txn")
	return err
}

func (k kvclient) list(ctx context.Context, prefix string) (int, error) {
	return k.occurrences(ctx, prefix, "list", prefix, "--values")
}

func (k kvclient) listJSON(ctx context.Context, prefix string) (int, error) {
	return k.occurrences(ctx, `"value":`, "list", prefix, "--values", "--json")
}

func (k kvclient) count(ctx context.Context, prefix string) (int, error) {
	output, err := k.run(ctx, nil, "list", prefix, "--count")
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(bytes.TrimSpace(output)))
}

type etcdctl struct{ cli }

func openEtcdctl(job protocol.Job) (store, error) { return etcdctl{cli{"etcdctl", job.Endpoint}}, nil }

func (e etcdctl) put(ctx context.Context, key string, value []byte) error {
	_, err := e.run(ctx, value, "put", key)
	return err
}

func (e etcdctl) get(ctx context.Context, key string) ([]byte, error) {
	output, err := e.run(ctx, nil, "get", key, "--print-value-only")
	return bytes.TrimSuffix(output, []byte("\n")), err
}

func (e etcdctl) putAll(ctx context.Context, keys []string, value []byte) error {
	// An empty line ends each part: the comparisons, and the operations on success and on failure.
	txn := []byte("\n")
	for _, key := range keys {
		txn = fmt.Appendf(txn, "put %s %s\n", key, value)
	}
	_, err := e.run(ctx, append(txn, "\n\n"...), "txn")
	return err
}

func (e etcdctl) list(ctx context.Context, prefix string) (int, error) {
	return e.occurrences(ctx, prefix, "get", prefix, "--prefix")
}

func (e etcdctl) listJSON(ctx context.Context, prefix string) (int, error) {
	return e.occurrences(ctx, `"value":`, "get", prefix, "--prefix", "--write-out=json")
}

func (e etcdctl) count(ctx context.Context, prefix string) (keys int, err error) {
	output, err := e.run(ctx, nil, "get", prefix, "--prefix", "--count-only", "--write-out=fields")
	if err != nil {
		return 0, err
	}
	_, field, _ := bytes.Cut(output, []byte(`"Count" :`))
	return strconv.Atoi(string(bytes.TrimSpace(field)))
}
