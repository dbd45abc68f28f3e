package client

import (
	"encoding/hex"
	"fmt"
	"time"

	"github.com/kvonce/kvonce/client/internal/engine"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

const (
	defaultWatchHeartbeat = 10 * time.Second
	minWatchHeartbeat     = 250 * time.Millisecond
	maxWatchHeartbeat     = time.Minute
	clusterIDBytes        = 16
)

// WatchOption configures [Client.Watch].
type WatchOption func(*watchOptions)

type watchOptions struct {
	prefix, listing, reset, noReset, progress, forHolder bool

	end       *string
	after     *uint64
	cluster   string
	heartbeat time.Duration
}

// WatchPrefix watches every key that starts with the given key, which may be empty.
func WatchPrefix() WatchOption { return func(o *watchOptions) { o.prefix = true } }

// WatchUntil watches the keys in [key, end). An empty end means no upper bound.
func WatchUntil(end string) WatchOption { return func(o *watchOptions) { o.end = &end } }

// WatchAfter starts the watch with the first change after the given revision, such as the revision
// of an earlier batch or read.
func WatchAfter(revision uint64) WatchOption { return func(o *watchOptions) { o.after = &revision } }

// WatchCluster specifies which cluster the revision passed to [WatchAfter] came from. Pass the
// ClusterID of the batch that had that revision. Revisions are specific to a cluster, so store both
// values if the position must outlive the process. With this option, the watch treats a
// restore as missing changes, and fails with [ErrWrongCluster] on any other cluster.
func WatchCluster(id string) WatchOption { return func(o *watchOptions) { o.cluster = id } }

// WatchWithListing starts with a consistent listing of the existing keys, followed by every later
// change. It implies [WatchWithReset], and cannot be combined with [WatchAfter].
func WatchWithListing() WatchOption { return func(o *watchOptions) { o.listing = true } }

// WatchWithReset makes the watch list its keys again when changes are missing, instead of failing
// with [ErrHistoryGone]. It suits a cache that resumes with [WatchAfter]. The caller must discard
// its state at a batch with Reset set, because the deletions in the gap never arrive.
func WatchWithReset() WatchOption { return func(o *watchOptions) { o.reset = true } }

// WatchWithoutReset makes even a watch with a listing fail with [ErrHistoryGone] when changes are
// missing. If the initial listing is interrupted, it still restarts, with Reset set.
func WatchWithoutReset() WatchOption { return func(o *watchOptions) { o.noReset = true } }

// WatchHeartbeat sets how often the node reports progress while nothing changes. The range is 250
// ms to 1 min, and the default is 10 s. The watch disconnects from a node whose heartbeat is 2 s
// late. A node that stops responding altogether is left within 3 s, whatever the heartbeat.
func WatchHeartbeat(d time.Duration) WatchOption { return func(o *watchOptions) { o.heartbeat = d } }

// WatchProgress makes the watch also yield empty batches: one for each heartbeat and, if the watch
// has no listing, one as soon as it starts.
func WatchProgress() WatchOption { return func(o *watchOptions) { o.progress = true } }

func watchForHolder(o *watchOptions) { o.forHolder = true }

// watchSpecOf validates a watch's options, and converts them for the driver.
func watchSpecOf(key string, options []WatchOption) (engine.WatchSpec, error) {
	o := watchOptions{heartbeat: defaultWatchHeartbeat}
	for _, f := range options {
		f(&o)
	}
	if key == "" && !o.prefix && o.end == nil {
		return engine.WatchSpec{}, keyEmpty("watch")
	}
	if problem := o.problem(key); problem != "" {
		return engine.WatchSpec{}, invalidField("watch", problem)
	}
	cluster, _ := hex.DecodeString(o.cluster) // The problem method has checked it.
	spec := engine.WatchSpec{Op: "watch", Start: key, End: o.rangeEnd(key), Heartbeat: o.heartbeat, Cluster: string(cluster),
		Resets: o.resets(), Progress: o.progress, ForHolder: o.forHolder}
	switch {
	case o.after != nil:
		spec.Mode = kvoncev1.WatchRequest_AFTER_REVISION
		spec.Revision = *o.after
	case o.listing:
		spec.Mode = kvoncev1.WatchRequest_LIST_AND_FOLLOW
	}
	return spec, nil
}

// problem describes why the options are invalid, or returns "".
func (o *watchOptions) problem(key string) string {
	cluster, err := hex.DecodeString(o.cluster)
	switch {
	case o.prefix && o.end != nil:
		return "WatchPrefix and WatchUntil cannot be combined"
	case o.listing && o.after != nil:
		return "WatchAfter and WatchWithListing cannot be combined: a listing is always at the current revision"
	case o.reset && o.noReset:
		return "WatchWithReset and WatchWithoutReset cannot be combined"
	case o.end != nil && *o.end != "" && *o.end <= key:
		return "the end of the range must be greater than its start, or empty for no upper bound"
	case o.heartbeat < minWatchHeartbeat || o.heartbeat > maxWatchHeartbeat:
		return fmt.Sprintf("invalid heartbeat %v: must be between %v and %v", o.heartbeat, minWatchHeartbeat, maxWatchHeartbeat)
	case err != nil || (len(cluster) != 0 && len(cluster) != clusterIDBytes):
		return fmt.Sprintf("invalid cluster ID %q: must be %d hexadecimal digits", o.cluster, 2*clusterIDBytes)
	}
	return ""
}

// resets reports whether the caller is prepared for a listing in place of missing changes.
func (o *watchOptions) resets() bool { return o.reset || (o.listing && !o.noReset) }

func (o *watchOptions) rangeEnd(key string) string {
	switch {
	case o.prefix:
		return string(kvoncev1.PrefixEnd([]byte(key)))
	case o.end != nil:
		return *o.end
	}
	return key + "\x00"
}
