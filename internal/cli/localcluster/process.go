package localcluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"
)

// Exit describes how a process exited.
type Exit struct {
	// Code is the exit code, or -1 if the process was terminated by a signal.
	Code int
	// Text is the human-readable exit status, such as "exit status 10" or "signal: killed".
	Text string
}

// process is a running kvnode.
type process struct {
	cmd     *exec.Cmd
	pipe    io.WriteCloser // the node's stdin; writing "stop" or closing the pipe shuts the node down
	started time.Time
	killed  bool          // true if Kill was called; only the supervisor accesses this field
	done    chan struct{} // closed once the process has exited and the exit field is set
	exit    Exit
}

// memoryShare is the fraction of the machine's memory that is divided among the nodes as their Go
// memory limits.
const memoryShare = 0.9

// startProcess starts a node in its own process group, so that Ctrl-C in a terminal reaches only
// the parent process.
func startProcess(c *Config, n *Node) (*process, error) {
	logs, err := openLog(n.LogPath())
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(c.Binary, n.args()...)
	cmd.Env = c.environment(os.Environ())
	cmd.Stdout, cmd.Stderr = logs, logs
	setProcessGroup(cmd)
	p := &process{cmd: cmd, started: time.Now(), done: make(chan struct{})}
	if p.pipe, err = cmd.StdinPipe(); err != nil {
		return nil, errors.Join(err, logs.Close())
	}
	if err := errors.Join(c.start(n.id, cmd), logs.Close()); err != nil {
		return nil, errors.Join(err, p.pipe.Close())
	}
	go p.wait()
	return p, nil
}

func (p *process) wait() {
	err := p.cmd.Wait()
	p.exit = Exit{Code: p.cmd.ProcessState.ExitCode(), Text: p.cmd.ProcessState.String()}
	var exitErr *exec.ExitError
	if err != nil && !errors.As(err, &exitErr) {
		p.exit.Text += ": " + err.Error()
	}
	close(p.done)
}

// stop requests a graceful shutdown without a leadership transfer. It ignores write errors, which
// mean that the node has already exited.
func (p *process) stop() {
	_, _ = io.WriteString(p.pipe, "stop\n")
}

// environment returns the environment for a node: the base environment without its KVNODE_
// variables, followed by c.Env. It sets AUTOMEMLIMIT to the node's share of memory, unless the base
// environment already sets that variable.
func (c *Config) environment(base []string) []string {
	// A later entry for the same variable overrides this one.
	list := []string{fmt.Sprintf("AUTOMEMLIMIT=%.3f", memoryShare/float64(c.Nodes))}
	for _, v := range base {
		if !strings.HasPrefix(v, "KVNODE_") {
			list = append(list, v)
		}
	}
	return append(list, c.Env...)
}
