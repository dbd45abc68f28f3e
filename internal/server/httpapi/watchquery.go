package httpapi

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

var watchParameters = []string{"key", "prefix", "start", "end", "after", "list", "follow", "reset", "heartbeat"}

// listingID is the event ID that is sent while the keys are being listed. It replaces the client's
// earlier resume point, which is no longer valid after a reset.
const listingID = "listing"

// resumeID returns the event ID after which a watch can resume.
func resumeID(clusterID []byte, revision uint64) string {
	return fmt.Sprintf("%x-%d", clusterID, revision)
}

// watchQuery is a parsed request for a watch.
type watchQuery struct {
	request *kvoncev1.WatchRequest
	// clusterID is set if the watch resumes from an event ID.
	clusterID     []byte
	follow, reset bool
	// finished is true if the client requested only a listing and has already received all of it.
	finished bool
}

func (r *request) watchQuery() (*watchQuery, *problem.Details) {
	start, end, p := r.watchedKeys()
	heartbeat := min(parameter(r, "heartbeat", 0, parseMilliseconds), math.MaxUint32)
	list, after := parameter(r, "list", false, parseFlag), parameter(r, "after", 0, parseUnsigned)
	q := &watchQuery{
		request: &kvoncev1.WatchRequest{Start: start, End: end, HeartbeatMs: uint32(heartbeat)},
		follow:  parameter(r, "follow", true, parseFlag), reset: parameter(r, "reset", list, parseFlag),
	}
	switch p = cmp.Or(p, r.invalid); {
	case p != nil:
		return nil, p
	case list && r.query.Has("after"):
		return nil, badRequest("specify either list or after, not both; a listing is always at the current revision")
	case !list && !q.follow:
		return nil, badRequest("follow=false requires list")
	case list:
		q.startWithListing()
	case r.query.Has("after"):
		q.startAfter(after)
	}
	return q, q.resumeFrom(r.Header.Get("Last-Event-ID"))
}

// watchedKeys returns the watched key range, [start, end). An empty end means no upper bound.
func (r *request) watchedKeys() (start, end []byte, p *problem.Details) {
	hasKey, hasPrefix, hasRange := r.query.Has("key"), r.query.Has("prefix"), r.query.Has("start") || r.query.Has("end")
	key, prefix := r.query.Get("key"), []byte(r.query.Get("prefix"))
	start, end = []byte(r.query.Get("start")), []byte(r.query.Get("end"))
	switch {
	case (hasKey && hasPrefix) || hasRange == (hasKey || hasPrefix):
		return nil, nil, badRequest("specify exactly one of key, prefix, or start and end; prefix= watches all keys")
	case hasKey && key == "":
		return nil, nil, reject(kvoncev1.Code_KEY_EMPTY, "the key is empty; prefix= watches all keys")
	case hasKey:
		return []byte(key), []byte(key + "\x00"), nil
	case hasPrefix:
		return prefix, kvoncev1.PrefixEnd(prefix), nil
	case len(end) > 0 && bytes.Compare(end, start) <= 0:
		return nil, nil, badRequest("end must be greater than start, or empty for no upper bound")
	}
	return start, end, nil
}

func (q *watchQuery) resumeFrom(id string) *problem.Details {
	switch id {
	case "":
		return nil
	case listingID:
		q.startWithListing()
		return nil
	}
	clusterText, revisionText, _ := strings.Cut(id, "-")
	clusterID, clusterErr := hex.DecodeString(clusterText)
	revision, revisionErr := strconv.ParseUint(revisionText, 10, 64)
	if clusterErr != nil || revisionErr != nil || len(clusterID) == 0 {
		return badRequest("Last-Event-ID %.100q is not the id of an event; to start after a revision, use ?after=", id)
	}
	if q.finished = !q.follow; !q.finished {
		q.startAfter(revision)
		q.clusterID = clusterID
	}
	return nil
}

func (q *watchQuery) startAfter(revision uint64) {
	q.request.Mode, q.request.AfterRevision = kvoncev1.WatchRequest_AFTER_REVISION, revision
}

func (q *watchQuery) startWithListing() {
	q.request.Mode, q.request.AfterRevision, q.clusterID = kvoncev1.WatchRequest_LIST_AND_FOLLOW, 0, nil
	if !q.follow {
		q.request.Mode = kvoncev1.WatchRequest_LIST_ONLY
	}
}

func (q *watchQuery) lists() bool {
	mode := q.request.GetMode()
	return mode == kvoncev1.WatchRequest_LIST_AND_FOLLOW || mode == kvoncev1.WatchRequest_LIST_ONLY
}
