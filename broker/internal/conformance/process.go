package conformance

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
)

const logTailBytes = 4096

// process is the test's handle on a worker process.
type process struct {
	*eventCounts
	cmd      *exec.Cmd
	log      lockedbuffer.Buffer
	stopping bool
	exited   atomic.Bool
}

// startWorker starts a worker process and waits until it has opened its source.
func (s *scenario) startWorker() *process {
	p := s.launchWorker()
	s.waitFor("the worker to open its source", func() bool { return p.count(eventOpened) > 0 })
	return p
}

// replay runs one replay in a worker process.
func (s *scenario) replay() (*process, client.ReplayReport) {
	s.config.ReportFile = filepath.Join(s.t.TempDir(), "report.json")
	defer func() { s.config.ReportFile = "" }()
	p := s.launchWorker()
	p.stopping = true
	s.waitForCleanExit(p)
	encoded, err := os.ReadFile(s.config.ReportFile)
	require.NoError(s.t, err)
	var report client.ReplayReport
	require.NoError(s.t, json.Unmarshal(encoded, &report))
	return p, report
}

func (s *scenario) launchWorker() *process {
	config, err := json.Marshal(s.config)
	require.NoError(s.t, err)
	p := &process{eventCounts: newEventCounts(), cmd: s.workerCommand()}
	p.cmd.Env = append(os.Environ(), workerVariable+"="+string(config))
	p.cmd.Stderr = &p.log
	_, err = p.cmd.StdinPipe() // The pipe closes when the test process dies, which stops the worker.
	require.NoError(s.t, err)
	events, err := p.cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, p.cmd.Start())

	reaped := make(chan struct{})
	go func() {
		defer close(reaped)
		p.read(events)
		_ = p.cmd.Wait() // waitForCleanExit checks the status
		p.exited.Store(true)
	}()
	s.t.Cleanup(func() {
		_ = p.cmd.Process.Kill() // the worker has usually exited already
		<-reaped
		if log := p.log.String(); s.t.Failed() {
			s.t.Logf("worker %d: %v\n%s", p.cmd.Process.Pid, p.total, log[max(0, len(log)-logTailBytes):])
		}
	})
	s.workers = append(s.workers, p)
	return p
}

func (s *scenario) workerCommand() *exec.Cmd {
	if s.command != nil {
		return exec.Command(s.command[0], s.command[1:]...)
	}
	binary, err := os.Executable()
	require.NoError(s.t, err)
	// If TestMain does not call Main, the child must not run the suite recursively.
	return exec.Command(binary, "-test.run=^$")
}

// signal uses the shell, because package syscall lacks SIGSTOP on some systems.
func (s *scenario) signal(p *process, name string) {
	require.NoError(s.t, exec.Command("sh", "-c", fmt.Sprintf("kill -%s %d", name, p.cmd.Process.Pid)).Run())
}

// terminate sends SIGTERM and waits until the worker starts to drain.
func (s *scenario) terminate(p *process) {
	p.stopping = true
	require.NoError(s.t, p.cmd.Process.Signal(syscall.SIGTERM))
	s.waitFor("the worker to drain", func() bool { return p.count(eventDraining) > 0 || p.exited.Load() })
}

func (s *scenario) waitForCleanExit(p *process) {
	s.waitFor("the worker to exit", p.exited.Load)
	require.Zero(s.t, p.cmd.ProcessState.ExitCode(), "the worker's exit code")
}

func (s *scenario) kill(p *process) {
	p.stopping = true
	require.NoError(s.t, p.cmd.Process.Kill())
	s.waitFor("the worker to die", p.exited.Load)
}

// running returns the workers that are not expected to exit.
func (s *scenario) running() (workers []*process) {
	for _, p := range s.workers {
		if !p.expectsExit() {
			workers = append(workers, p)
		}
	}
	return workers
}

func (p *process) expectsExit() bool { return p.stopping || p.count(eventDying) > 0 }

// holdsMessages reports whether the worker has unsettled deliveries.
func (p *process) holdsMessages() bool { return p.count(eventSettled) < p.count(eventReceived) }
