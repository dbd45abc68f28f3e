package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/kvonce/kvonce/bench/internal/breadth"
)

// breadthDriver is a running program from the drivers directory.
type breadthDriver struct {
	process *node
	jobs    *json.Encoder
	reports *json.Decoder
}

func startBreadthDriver(command []string) (*breadthDriver, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")} // Other variables could set a proxy, or override a default.
	input, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return &breadthDriver{&node{cmd: cmd}, json.NewEncoder(input), json.NewDecoder(output)}, nil
}

// run kills the driver if ctx is done before the report has arrived.
func (d *breadthDriver) run(ctx context.Context, job breadth.Job) (report breadth.Report, err error) {
	keepRunning := context.AfterFunc(ctx, func() { _ = d.process.cmd.Process.Kill() })
	defer keepRunning()
	if err := d.jobs.Encode(job); err != nil {
		return report, err
	}
	if err := d.reports.Decode(&report); err != nil {
		return report, fmt.Errorf("the driver sent no report: %w", errors.Join(err, ctx.Err()))
	}
	if report.Calls == 0 {
		return report, errors.New("the driver made no calls; raise -duration")
	}
	return report, nil
}

func (d *breadthDriver) stop() { _ = d.process.kill() } // Its clusters are about to be deleted.
