package breadth

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/kvonce/kvonce/bench/breadth/protocol"
	"github.com/kvonce/kvonce/bench/internal/cluster"
)

// driver is a running program from the drivers directory.
type driver struct {
	process *cluster.Process
	jobs    *json.Encoder
	reports *json.Decoder
}

func startDriver(command []string) (*driver, error) {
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
	process, err := cluster.StartProcess(cmd)
	if err != nil {
		return nil, err
	}
	return &driver{process, json.NewEncoder(input), json.NewDecoder(output)}, nil
}

// run kills the driver if ctx is done before the report has arrived.
func (d *driver) run(ctx context.Context, job protocol.Job) (report protocol.Report, err error) {
	keepRunning := context.AfterFunc(ctx, d.stop)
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

func (d *driver) stop() { _ = d.process.Kill() } // Its clusters are about to be deleted.
