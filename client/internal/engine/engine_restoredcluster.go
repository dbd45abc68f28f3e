package engine

import (
	"bytes"
	"slices"

	"github.com/kvonce/kvonce/client/internal/convert"
	"github.com/kvonce/kvonce/client/internal/journal"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// successorError reports that a node belongs to a restored or recovered cluster that replaces the
// client's cluster.
type successorError struct{ welcome *kvoncev1.Welcome }

func (*successorError) Error() string {
	return "the node belongs to a restored cluster that replaces this client's cluster"
}

// follow switches to the cluster that replaced the cluster named in the Hello message. The new
// cluster still has the responses that were restored, but it applies no new requests under the old
// registration.
func (e *engine) follow(from *kvoncev1.Hello, w *kvoncev1.Welcome) {
	if !bytes.Equal(from.GetIncarnation(), e.clusterID) {
		return // The client has already switched, based on another node's response.
	}
	e.config.Log.Warn("cluster was restored or recovered; switching to the new cluster", "node", w.GetNodeId())
	e.clusterID = w.GetIncarnation()
	e.recorder.record(journal.Followed(w.GetIncarnation(), w.GetSuccession()))
	if e.id != nil {
		e.id.ended = true
		e.updateLifecycle()
	}
}

// fromOldCluster reports whether an identity was registered with a cluster that has since been
// replaced by the current cluster.
func (e *engine) fromOldCluster(id *identity) bool {
	return id != nil && e.clusterID != nil && !bytes.Equal(id.clusterID, e.clusterID)
}

// translateOldClusterError changes the response's code to WRONG_CLUSTER when a restored cluster has
// no record of a request that was sent to the old cluster. The old cluster may have run the
// request.
func (e *engine) translateOldClusterError(c *call, r *kvoncev1.Response) {
	noRecord := r.GetCode() == kvoncev1.Code_CLIENT_EXPIRED && r.GetOutcome() == kvoncev1.Outcome_UNKNOWN
	if noRecord && e.fromOldCluster(c.identity) {
		r.Code = kvoncev1.Code_WRONG_CLUSTER
		r.Message = clusterGone
	}
}

// releaseUnapplied handles the requests that are known to have had no effect. It moves them to the
// next identity if mayOutliveRegistration allows it, and otherwise fails them.
func (e *engine) releaseUnapplied() {
	for _, c := range slices.Clone(e.writeRetries.calls) {
		switch {
		case !c.attempts.noEffect():
			// The request may have run, so it must stay with its registration.
		case c == c.identity.probe:
			// The registration cannot end until its probe has a response.
		case !e.mayOutliveRegistration(c):
			e.finish(c, nil, c.fail(convert.Code(kvoncev1.Code_WRONG_CLUSTER), NotApplied, ""), 0)
		default:
			e.reissue(c)
		}
	}
}
