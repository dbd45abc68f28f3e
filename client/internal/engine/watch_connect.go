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
	var failed failedRounds
	for repeated := false; ; repeated = true {
		w.waitToSearch(ctx, repeated)
		if w.interrupted(ctx) {
			return nil, w.interruption(ctx, connErr)
		}
		var round watchRound
		if s := w.searchInTurn(ctx, &round); s != nil {
			return s, nil
		}
		if err := w.handleFailedRound(ctx, &round, &failed); err != nil {
			return nil, err
		}
		connErr = round.reason(connErr)
	}
}

// failedRounds counts the rounds of one call of connect that found no node.
type failedRounds struct {
	// fatal counts consecutive rounds in which no node could ever serve the watch.
	fatal int
	// withoutHistory counts those in which a node lacked the watch's changes.
	withoutHistory int
}

// handleFailedRound returns an error if the watch has to end after a round that found no node.
func (w *watcher) handleFailedRound(ctx context.Context, round *watchRound, failed *failedRounds) error {
	switch {
	case w.interrupted(ctx): // The next round reports that.
	case round.final != nil:
		return w.finalError(round.final)
	case round.successor != "":
		w.driver.watches.follow(w.cluster, round.successor)
		w.cluster = round.successor
		return w.reset("the cluster was restored or recovered")
	case len(w.lacking) > 0:
		failed.withoutHistory++
		anotherNodeMayHaveIt := round.notReady && failed.withoutHistory < maxHistoryRounds
		if !anotherNodeMayHaveIt {
			return w.reset(fmt.Sprintf("no reachable node has the changes after revision %d", w.revision))
		}
	case round.transient != nil:
		failed.fatal = 0
	default:
		failed.fatal++
		if failed.fatal >= maxFatalRounds {
			return w.finalError(round.unusable)
		}
	}
	return nil
}

// search tries the nodes, and returns a stream from the leader if possible, or else from a
// follower.
func (w *watcher) search(ctx context.Context, round *watchRound) *watchStream {
	tried := slices.Clone(w.lacking)
	nodes := w.searchNodes(ctx)
	searching, cancel := context.WithCancel(ctx)
	defer cancel()

	// follower is the stream to use if the leader that its node has named does not work.
	var follower *watchStream
	for attempt, err := range nodes.results(searching) {
		tried = append(tried, attempt.addr)
		mayRedirect := follower == nil && attempt.leader != "" && !slices.Contains(tried, attempt.leader)
		switch {
		case errors.Is(err, errHistoryGone):
			w.lacking = append(w.lacking, attempt.addr)
			if mayRedirect {
				nodes.untried = distinct([]string{attempt.leader}, nodes.untried)
			}
		case err != nil:
			if !w.interrupted(ctx) && w.endsSearch(round, err) {
				return follower
			}
		case mayRedirect:
			follower = attempt.stream
			nodes.untried = []string{attempt.leader}
			giveUp := time.AfterFunc(w.driver.config.timing.redirect, func() {
				w.driver.markFailed(attempt.leader)
				cancel()
			})
			defer giveUp.Stop()
		case follower != nil && !attempt.improvesOn(follower):
			attempt.stream.close()
		default:
			follower.close()
			return attempt.stream
		}
	}
	return follower
}

// searchNodes returns a search that starts the watch on each node that may have its changes.
func (w *watcher) searchNodes(ctx context.Context) *search[watchAttempt] {
	request := w.request()
	lacksChanges := func(addr string) bool { return slices.Contains(w.lacking, addr) }
	return &search[watchAttempt]{
		untried:  slices.DeleteFunc(w.driver.watchCandidates(w.ForHolder), lacksChanges),
		parallel: w.parallelAttempts(),
		stagger:  w.driver.config.timing.stagger,
		try: func(attempt context.Context, addr string) (watchAttempt, error) {
			a, err := w.driver.openWatch(ctx, attempt, addr, request)
			if w.driver.watches.needsNewCertificate(err) { // The denial is final only on a new connection.
				return w.driver.openWatch(ctx, attempt, addr, request)
			}
			return a, err
		},
		discard: func(a watchAttempt) { a.stream.close() },
	}
}

// improvesOn reports whether a successful attempt has reached the follower's cluster, at a node that
// does not redirect.
func (a watchAttempt) improvesOn(follower *watchStream) bool {
	return a.stream.cluster == follower.cluster && a.leader == ""
}

// endsSearch records the failure of one node, and reports whether the others need not be tried.
func (w *watcher) endsSearch(round *watchRound, err error) bool {
	round.record(err)
	sameOnEveryNode := round.final != nil || round.successor != ""
	// See parallelAttempts for why the watch of a held lock waits for its node.
	holderWaits := w.ForHolder && errors.Is(err, errWatchSilent)
	return sameOnEveryNode || holderWaits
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
		r.transient = err
		r.notReady = true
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
		return w.fail(consume.CodeUnavailable, "no connection: "+describeWatchFailure(err)+w.driver.routeSuffix())
	default:
		return w.fail(clusterCode(code), describeWatchFailure(err))
	}
}

func describeWatchFailure(err error) string {
	// Only the outcome of the error that includes this text applies.
	text, _, _ := strings.Cut(err.Error(), " (outcome ")
	return describeConnError(text)
}
