package httpapi

import (
	"context"
	"errors"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// snapshot streams a backup, with no overall time limit.
func (a *api) snapshot(w http.ResponseWriter, r *request) *problem.Details {
	m := r.newRead()
	if r.invalid != nil {
		return r.invalid
	}
	w.Header().Set("Content-Disposition", `attachment; filename="kvonce.backup"`)
	w.Header().Set("Content-Type", rawBytes)
	if r.Method == http.MethodHead {
		return nil
	}
	out := &download{ResponseWriter: w}
	// The request context expires after callTimeout, which is too short for a backup. A
	// disconnected client is detected when a write fails.
	err := a.node.SaveSnapshot(context.WithoutCancel(r.Context()), &kvoncev1.SaveSnapshotRequest{Consistency: m.GetConsistency()}, out)
	switch {
	case err == nil:
		return nil
	case out.started:
		panic(http.ErrAbortHandler) // otherwise a truncated backup would look complete
	}
	w.Header().Del("Content-Disposition")
	if status.Code(err) == codes.ResourceExhausted {
		return reject(kvoncev1.Code_BUSY, "%s", status.Convert(err).Message())
	}
	return reject(kvoncev1.Code_NOT_READY, "%s", status.Convert(err).Message())
}

// download is a ResponseWriter that extends the write deadline before each write.
type download struct {
	http.ResponseWriter
	started bool
}

// Write implements io.Writer.
func (d *download) Write(b []byte) (int, error) {
	d.started = true
	err := http.NewResponseController(d.ResponseWriter).SetWriteDeadline(time.Now().Add(transport.SaveStallTimeout))
	if err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	return d.ResponseWriter.Write(b)
}
