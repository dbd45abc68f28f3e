package engine

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/client/consume"
	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// maxHistoryRounds is the number of connection rounds for which a watch waits for a node that is
// reachable but not ready. After that, the watch resets.
const maxHistoryRounds = 5

// watchRound summarizes the failures from trying to start a watch on each known node once.
type watchRound struct {
	// final is a failure that would be the same on every node.
	final error
	// successor is the ID of a restored cluster that replaces the watched cluster.
	successor string
	// unusable is the failure of a node that can never serve this watch.
	unusable error
	// transient is a temporary failure. notReady reports that the failure came from a reachable
	// node.
	transient error
	notReady  bool
}

// connect returns a started stream. It fails only if the watch has to end.
func (w *watcher) connect(ctx context.Context) (*watchStream, error) {
	connErr := errors.New("no node has responded")
	for round, fatalRounds, historyRounds := 0, 0, 0; ; round++ {
		w.waitToSearch(ctx, round > 0)
		if w.interrupted(ctx) {
			return nil, w.interruption(ctx, connErr)
		}
		var r watchRound
		if s := w.searchInTurn(ctx, &r); s != nil {
			return s, nil
		}
		var err error
		switch {
		case w.interrupted(ctx):
		case r.final != nil:
			err = w.finalError(r.final)
		case r.successor != "":
			w.driver.watches.follow(w.cluster, r.successor)
			w.cluster, err = r.successor, w.reset("the cluster was restored or recovered")
		case len(w.lacking) > 0:
			if historyRounds++; !r.notReady || historyRounds >= maxHistoryRounds {
				err = w.reset(fmt.Sprintf("no reachable node has the changes after revision %d", w.revision))
			}
		case r.transient != nil:
			fatalRounds = 0
		default:
			if fatalRounds++; fatalRounds >= maxFatalRounds {
				err = w.finalError(r.unusable)
			}
		}
		if err != nil {
			return nil, err
		}
		connErr = r.reason(connErr)
	}
}

// search tries the nodes, and returns a stream from the leader if possible, or else from a
// follower.
func (w *watcher) search(ctx context.Context, r *watchRound) *watchStream {
	request, tried := w.request(), slices.Clone(w.lacking)
	untried := func(addrs []string) []string {
		return slices.DeleteFunc(addrs, func(addr string) bool { return slices.Contains(tried, addr) })
	}
	nodes := &search[watchAttempt]{
		untried: untried(w.driver.watchCandidates(w.ForHolder)), parallel: w.parallelAttempts(), stagger: w.driver.config.timing.stagger,
		try: func(attempt context.Context, addr string) (watchAttempt, error) {
			a, err := w.driver.openWatch(ctx, attempt, addr, request)
			if w.driver.watches.needsNewCertificate(err) { // The denial is final only on a new connection.
				return w.driver.openWatch(ctx, attempt, addr, request)
			}
			return a, err
		},
		discard: func(a watchAttempt) { a.stream.close() },
	}
	searching, cancel := context.WithCancel(ctx)
	defer cancel()
	var follower *watchStream
	for a, err := range nodes.results(searching) {
		tried = append(tried, a.addr)
		if err == nil && follower != nil && a.stream.cluster != follower.cluster {
			a.stream.close()
			continue
		}
		redirect := a.leader != "" && !slices.Contains(tried, a.leader)
		switch {
		case err == nil && follower == nil && redirect:
			follower, nodes.untried = a.stream, []string{a.leader}
			giveUp := time.AfterFunc(w.driver.config.timing.redirect, func() { w.driver.markFailed(a.leader); cancel() })
			defer giveUp.Stop()
		case err == nil && a.leader != "" && follower != nil:
			a.stream.close()
		case err == nil:
			follower.close()
			return a.stream
		case errors.Is(err, errHistoryGone):
			if w.lacking = append(w.lacking, a.addr); redirect && follower == nil {
				nodes.untried = distinct([]string{a.leader}, nodes.untried)
			}
		case !w.interrupted(ctx):
			if r.record(err); r.final != nil || r.successor != "" || (w.ForHolder && errors.Is(err, errWatchSilent)) {
				return follower
			}
		}
	}
	return follower
}

// record classifies the failure of one node. A node checks the request only after a linearizable
// read, so a denial is never based on stale state.
func (r *watchRound) record(err error) {
	next, restored := errors.AsType[*successorError](err)
	rejection, rejected := errors.AsType[*Error](err)
	switch code := status.Code(err); {
	case restored:
		r.successor = string(next.welcome.GetIncarnation())
	case rejected && isNonRetryable(wireCodeOf(rejection)):
		r.final = err
	case rejected:
		r.transient, r.notReady = err, true
	case errors.Is(err, errWrongCluster), isTLSMismatch(err), code == codes.Unauthenticated, code == codes.PermissionDenied:
		r.unusable = err
	default:
		r.transient = err
	}
}

// reason returns the most informative failure so far.
func (r *watchRound) reason(earlier error) error {
	switch {
	case r.unusable != nil:
		return r.unusable
	case r.transient != nil:
		return r.transient
	}
	return earlier
}

// finalError returns the error that ends a watch when no node accepts the watch.
func (w *watcher) finalError(err error) error {
	if rejection, ok := errors.AsType[*Error](err); ok {
		rejection.Op = w.Op
		return rejection
	}
	switch code := status.Code(err); {
	case errors.Is(err, errWrongCluster):
		w.driver.watches.recheckCluster()
		return w.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), "all endpoints belong to another cluster; check the endpoints")
	case isTLSMismatch(err):
		return w.fail(consume.CodeUnavailable, "no connection: "+describeWatchFailure(err))
	default:
		return w.fail(clusterCode(code), describeWatchFailure(err))
	}
}

func describeWatchFailure(err error) string {
	// Only the outcome of the error that includes this text applies.
	text, _, _ := strings.Cut(err.Error(), " (outcome ")
	return describeConnError(text)
}
