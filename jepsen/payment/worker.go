package payment

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/kvonce/kvonce/jepsen/history"
)

// maxIdle is the maximum number of idle consumers to keep.
const maxIdle = 64

// worker is the queue's handle on a consumer process.
type worker struct {
	name  string
	cmd   *exec.Cmd
	in    *json.Encoder
	out   *json.Decoder
	stdin io.Closer // closing it makes the consumer exit
	// killTimer kills the consumer, and killNote is then recorded in the history. The kill is
	// cancelled if the consumer reports its decision first.
	killTimer *time.Timer
	killNote  string
}

// acquire returns an idle consumer, starting one if necessary.
func (q *Queue) acquire() (*worker, error) {
	select {
	case w := <-q.idle:
		return w, nil
	default:
		return q.start()
	}
}

// start starts a consumer by re-executing this program, which must call Main.
func (q *Queue) start() (*worker, error) {
	path, err := os.Executable()
	if err != nil {
		return nil, err
	}
	w := &worker{name: fmt.Sprint("consumer", q.started.Add(1)), cmd: exec.Command(path)}
	w.cmd.Env = append(os.Environ(), endpointsEnv+"="+strings.Join(q.endpoints, ","), "NO_PROXY=*", "no_proxy=*")
	w.cmd.Stderr = os.Stderr
	in, err := w.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := w.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	w.in, w.out, w.stdin = json.NewEncoder(in), json.NewDecoder(out), in
	return w, w.cmd.Start()
}

// release resumes a consumer that has reported its decision, and returns it to the idle pool. The
// consumer may have been killed in the meantime.
func (q *Queue) release(w *worker) {
	if w.killTimer != nil {
		w.killTimer.Stop()
		w.killNote = ""
	}
	if w.in.Encode(struct{}{}) == nil {
		select {
		case q.idle <- w:
			return
		default:
		}
	}
	w.stop()
}

// kill sends SIGKILL to the consumer, which may already have exited.
func (w *worker) kill() { _ = w.cmd.Process.Kill() }

// killAfter kills the consumer after delay, or immediately if delay is 0.
func (w *worker) killAfter(delay time.Duration, note string) {
	w.killNote = note
	if delay == 0 {
		w.kill()
		return
	}
	w.killTimer = time.AfterFunc(delay, w.kill)
}

// stop makes an idle consumer exit, and waits for it.
func (w *worker) stop() {
	_ = w.stdin.Close()
	_ = w.cmd.Wait() // The consumer has no work left, so its exit status is irrelevant.
}

// stepHook is called before each step that a consumer performs. The consumer waits until the hook
// returns.
type stepHook func(w *worker, step string)

// deliver sends a payment to a consumer and returns its decision, or an empty report if the
// consumer died.
func (q *Queue) deliver(ctx context.Context, m message, s stepHook) (report, error) {
	w, err := q.acquire()
	if err != nil {
		return report{}, err
	}
	defer context.AfterFunc(ctx, w.kill)()
	for err = w.in.Encode(m); err == nil; err = w.in.Encode(struct{}{}) {
		var r report
		if err = w.out.Decode(&r); err != nil {
			break
		}
		q.handleReport(w, &m, &r, s)
		if r.Answer != "" {
			q.release(w)
			return r, nil
		}
	}
	w.stop()
	if w.killNote != "" {
		q.recorder.Event(history.Event{Type: history.Note, Text: w.killNote})
	}
	return report{}, nil
}

// handleReport handles the reports that a consumer sends before its decision.
func (q *Queue) handleReport(w *worker, m *message, r *report, s stepHook) {
	switch {
	case r.Step != "":
		s(w, r.Step)
	case r.Charge != "":
		q.bank.charge(m.name(), r.Charge)
	case r.Call != nil:
		op := *r.Call
		shift := q.recorder.Now() - time.Now().UnixNano()
		op.ID, op.Process, op.Key, op.Start, op.End = q.recorder.NextID(), w.name, m.name(), op.Start+shift, op.End+shift
		q.recorder.Operation(op)
	}
}
