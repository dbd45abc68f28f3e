package inbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/table"
)

// restoreCost holds the time and resources that a restore used. Each series has one value per node.
type restoreCost struct {
	elapsed             time.Duration
	cpuSeconds, peakRSS table.Series
	archiveBytes        table.Series
}

// restoreProcess is a running "kvnode restore -".
type restoreProcess struct {
	cmd    *exec.Cmd
	input  io.WriteCloser
	output bytes.Buffer
}

// restoreNodes creates the data directories of all nodes from one generated stream.
func restoreNodes(ctx context.Context, c cluster.Config, d dataset) (cost restoreCost, err error) {
	start := time.Now()
	processes, err := startRestores(ctx, c)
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
	for node := range c.Size {
		size, err := archiveUsage(c.DataDir(node))
		if err != nil {
			return cost, err
		}
		cost.archiveBytes = append(cost.archiveBytes, size)
	}
	return cost, nil
}

// startRestores starts a restore process for each node. Even on error, it returns the processes
// that it has started.
func startRestores(ctx context.Context, c cluster.Config) (started []*restoreProcess, err error) {
	for node := range c.Size {
		p := &restoreProcess{cmd: exec.CommandContext(ctx, c.Binary(), "restore", "-", "--pause-consumers=false",
			"--id="+cluster.NodeID(node), "--data-dir="+c.DataDir(node), "--initial-cluster="+c.Members(""))}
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
		table.Series{cost.elapsed.Seconds()})
	b.report.add("Restore, CPU per node (CPU-seconds)", cost.cpuSeconds)
	b.report.add("Restore, peak RSS (MB)", cost.peakRSS.Per(megabyte))
	b.report.add("Disk after restore, archive (bytes/record)", cost.archiveBytes.Per(float64(b.records)))
}
