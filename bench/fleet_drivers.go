package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/kvonce/kvonce/bench/internal/fleet"
)

// fleetDriver is a process that runs a [fleet.Driver].
type fleetDriver struct {
	process *node
	remote  *rpc.Client
}

type fleetDrivers []fleetDriver

// startDrivers returns processes that the caller must kill even after an error.
func startDrivers(ctx context.Context, program string, job fleet.Job, logs string) (all fleetDrivers, err error) {
	for job.Process = range job.Processes {
		d, err := startDriver(program, filepath.Join(logs, fmt.Sprintf("clients%d.log", job.Process)))
		if err != nil {
			return all, err
		}
		all = append(all, d)
		if err := (fleetDrivers{d}).start(ctx, "Configure", job); err != nil {
			return all, err
		}
	}
	return all, nil
}

func startDriver(program, log string) (d fleetDriver, err error) {
	f, err := os.Create(log)
	if err != nil {
		return d, err
	}
	defer f.Close()
	cmd := exec.Command(program)
	cmd.Stderr, cmd.Env = f, []string{}
	var pipes fleet.Pipes
	if pipes.WriteCloser, err = cmd.StdinPipe(); err != nil {
		return d, err
	}
	if pipes.Reader, err = cmd.StdoutPipe(); err != nil {
		return d, err
	}
	return fleetDriver{&node{cmd: cmd}, rpc.NewClient(pipes)}, cmd.Start()
}

// callDrivers calls a method of [fleet.Driver] in all processes at once.
func callDrivers[Result any](ctx context.Context, all fleetDrivers, method string, argument any) ([]Result, error) {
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

func (all fleetDrivers) start(ctx context.Context, method string, argument any) error {
	_, err := callDrivers[fleet.None](ctx, all, method, argument)
	return err
}

func (all fleetDrivers) progress(ctx context.Context) (sum fleet.Progress, err error) {
	parts, err := callDrivers[fleet.Progress](ctx, all, "Progress", fleet.None{})
	for _, p := range parts {
		sum.Add(p)
	}
	return sum, err
}

// stop collects the ledger, and kills the processes.
func (all fleetDrivers) stop(ctx context.Context) (fleet.Ledger, error) {
	parts, err := callDrivers[fleet.Ledger](ctx, all, "Stop", fleet.None{})
	ledger := fleet.Ledger{}
	for _, part := range parts {
		maps.Copy(ledger, part)
	}
	return ledger, errors.Join(err, all.kill())
}

func (all fleetDrivers) kill() (err error) {
	for _, d := range all {
		err = errors.Join(err, d.process.kill())
	}
	return err
}
