package idempotent

import (
	"context"
	"slices"

	"github.com/kvonce/kvonce/client/internal/gincontext"
	"github.com/kvonce/kvonce/client/internal/httponce"
)

// claim is the context key of the attempt that runs under a message key.
type claim struct{ service, messageKey string }

// holder returns the attempt of an outer instance that is running the same request, or nil.
func (c claim) holder(ctx context.Context) *attempt {
	if a, ok := gincontext.Value(ctx, c).(*attempt); ok && !a.finished.Load() {
		return a
	}
	return nil
}

// rerunsMoreThan reports whether h would repeat a handler that inner would not repeat.
func (h *handler) rerunsMoreThan(inner *handler) bool {
	addsRefusal := slices.ContainsFunc(h.Refusals, func(status int) bool { return !slices.Contains(inner.Refusals, status) })
	return !inner.Rerunnable && (h.Rerunnable || addsRefusal)
}

// serveNested passes on a request that an outer instance deduplicates. The cluster would report it
// as in progress, and the outer instance would store that response.
func (h *handler) serveNested(r *httponce.Request, outer *attempt) {
	if outer.owner.rerunsMoreThan(h) {
		r.Warn("the middleware is mounted twice, and only the outer instance is Rerunnable, or it has more refusals; " +
			"mount it once for each route")
		outer.nothingDone.Store(true)
		r.WriteRefused(httponce.Internal("the service's idempotency middleware is misconfigured"))
		return
	}
	r.WarnOnce("the middleware is mounted twice, so the inner options are ignored; mount it once for each route")
	r.PassOn(h.next)
}
