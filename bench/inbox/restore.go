package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
)

// restoreCost holds the time and resources that a restore used. Each series has one value per node.
type restoreCost struct {
	elapsed             time.Duration
	cpuSeconds, peakRSS series
	archiveBytes        series
}

// restoreProcess is a running "kvnode restore -".
type restoreProcess struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	output bytes.Buffer
}

// restore creates the data directories of all nodes from one generated stream.
func (c *cluster) restore(ctx context.Context, d dataset) (cost restoreCost, err error) {
	start := time.Now()
	processes, err := c.startRestores(ctx)
	if err == nil {
		var inputs []io.Writer
		for _, p := range processes {
			inputs = append(inputs, p.input)
		}
		err = d.writeBackup(io.MultiWriter(inputs...))
	}
	for _, p := range processes { // close all inputs first, so that the restores finish in parallel
		err = errors.Join(err, p.input.Close())
	}
	for _, p := range processes {
		err = errors.Join(err, p.wait(&cost))
	}
	if err != nil {
		return cost, err
	}
	cost.elapsed = time.Since(start)
	cost.archiveBytes, err = c.perNode(archiveBytes)
	return cost, err
}

// startRestores starts a restore process for each node. Even on error, it returns the processes
// that it has started.
func (c *cluster) startRestores(ctx context.Context) (started []*restoreProcess, err error) {
	for _, n := range c.Nodes() {
		p := &restoreProcess{cmd: exec.CommandContext(ctx, c.binary, "restore", "-", "--pause-consumers=false",
			"--id="+n.ID(), "--data-dir="+n.DataDir(), "--initial-cluster="+memberList(c.Nodes()))}
		p.cmd.Env = []string{} // Clear the environment, so that no KVNODE_ variable overrides a default setting.
		p.cmd.Stdout, p.cmd.Stderr = &p.output, &p.output
		if p.input, err = p.cmd.StdinPipe(); err != nil {
			return started, err
		}
		if err := p.cmd.Start(); err != nil {
			return started, err
		}
		started = append(started, p)
	}
	return started, nil
}

func memberList(nodes []*localcluster.Node) string {
	var members []string
	for _, n := range nodes {
		members = append(members, n.ID()+"="+n.RaftAddress())
	}
	return strings.Join(members, ",")
}

// wait waits for the process to exit and adds its resource usage to cost.
func (p *restoreProcess) wait(cost *restoreCost) error {
	if err := p.cmd.Wait(); err != nil {
		return fmt.Errorf("kvnode restore: %w\n%s", err, &p.output)
	}
	state := p.cmd.ProcessState
	cost.cpuSeconds = append(cost.cpuSeconds, (state.UserTime() + state.SystemTime()).Seconds())
	cost.peakRSS = append(cost.peakRSS, peakRSSOf(state))
	return nil
}

func peakRSSOf(exited *os.ProcessState) float64 {
	return float64(exited.SysUsage().(*syscall.Rusage).Maxrss) * 1024
}

func (b *benchmark) reportRestore(cost restoreCost) {
	b.report.add(fmt.Sprintf("Restore of %d records, %d at once, with generation (s)", b.records, b.nodes),
		single(cost.elapsed.Seconds()))
	b.report.add("Restore, CPU per node (CPU-seconds)", cost.cpuSeconds)
	b.report.add("Restore, peak RSS (MB)", cost.peakRSS.per(megabyte))
	b.report.add("Disk after restore, archive (bytes/record)", cost.archiveBytes.per(float64(b.records)))
}
