package fleet

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/fleet/clients"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// driver is a process that runs a [clients.Driver].
type driver struct {
	process *cluster.Process
	remote  *rpc.Client
	log     string // the path of its standard error
}

type drivers []driver

// startDrivers returns processes that the caller must kill even after an error.
func startDrivers(ctx context.Context, program string, job clients.Job, logs string) (all drivers, err error) {
	for job.Process = range job.Processes {
		d, err := startDriver(program, filepath.Join(logs, fmt.Sprintf("clients%d.log", job.Process)))
		if err != nil {
			return all, err
		}
		all = append(all, d)
		if err := (drivers{d}).start(ctx, "Configure", job); err != nil {
			return all, err
		}
	}
	return all, nil
}

func startDriver(program, log string) (d driver, err error) {
	f, err := os.Create(log)
	if err != nil {
		return d, err
	}
	defer f.Close()
	cmd := exec.Command(program)
	cmd.Stderr, cmd.Env = f, []string{}
	var pipes clients.Pipes
	if pipes.WriteCloser, err = cmd.StdinPipe(); err != nil {
		return d, err
	}
	if pipes.Reader, err = cmd.StdoutPipe(); err != nil {
		return d, err
	}
	process, err := cluster.StartProcess(cmd)
	if err != nil {
		return d, err
	}
	return driver{process, rpc.NewClient(pipes), log}, nil
}

// callDrivers calls a method of [clients.Driver] in all processes at once.
func callDrivers[Result any](ctx context.Context, all drivers, method string, argument any) ([]Result, error) {
	results, done := make([]Result, len(all)), make(chan *rpc.Call, len(all))
	for i, d := range all {
		d.remote.Go("Driver."+method, argument, &results[i], done)
	}
	for range all {
		var err error
		select {
		case call := <-done:
			err = call.Error
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
		if err != nil {
			return nil, fmt.Errorf("%s in a client process (-logs keeps its output): %w", method, err)
		}
	}
	return results, nil
}

func (all drivers) start(ctx context.Context, method string, argument any) error {
	_, err := callDrivers[clients.None](ctx, all, method, argument)
	return err
}

func (all drivers) progress(ctx context.Context) (sum clients.Progress, err error) {
	parts, err := callDrivers[clients.Progress](ctx, all, "Progress", clients.None{})
	for _, p := range parts {
		sum.Add(p)
	}
	return sum, err
}

// stop collects the ledger, and kills the processes.
func (all drivers) stop(ctx context.Context) (clients.Ledger, error) {
	parts, err := callDrivers[clients.Ledger](ctx, all, "Stop", clients.None{})
	ledger := clients.Ledger{}
	for _, part := range parts {
		maps.Copy(ledger, part)
	}
	return ledger, errors.Join(err, all.kill())
}

func (all drivers) kill() (err error) {
	for _, d := range all {
		err = errors.Join(err, d.process.Kill())
	}
	return err
}
