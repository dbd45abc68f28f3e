package engine

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// maxLearned limits the number of addresses that are learned from leader hints rather than
	// configured.
	maxLearned = 16
	// smallestCluster is the fewest nodes that can fail over.
	smallestCluster = 3
)

// endpoints is the address book. It chooses the order in which sessions and watches try the nodes.
// Driver.mu guards it, except that pinned and configured never change.
type endpoints struct {
	// pinned restricts the client to the configured addresses, so that it learns no others.
	pinned     bool
	configured []string
	// learned holds the leader addresses that nodes have reported, oldest first. It has at most
	// maxLearned elements, none of which is configured.
	learned []string
	records map[string]addressRecord
	// hint is the address that a session tries first. It applies only to the next round. watchHint
	// is the leader that watches last heard of, and applies until they hear of another.
	hint, watchHint string
}

// addressRecord is what the client knows about one address.
type addressRecord struct {
	// cluster is the cluster that named a learned address, and nil for a configured one. On the
	// client's network, the address may belong to another cluster, for example behind a tunnel.
	cluster []byte
	// unproven reports that the address was learned, and no node has been accepted there.
	unproven bool
	// failed is the time of the last connection failure, unless the node has responded since.
	// unusable also covers a node that was reachable but could not serve requests.
	failed, unusable time.Time
	// watchFailed is separate, because a node that rejects a watch during an election may win it,
	// and a session must then follow the hint at once.
	watchFailed time.Time
}

func newEndpoints(configured []string, pinned bool) *endpoints {
	return &endpoints{pinned: pinned, configured: distinct(configured), records: make(map[string]addressRecord)}
}

func (e *endpoints) update(addr string, change func(*addressRecord)) {
	r := e.records[addr]
	change(&r)
	e.records[addr] = r
}

// distinct concatenates lists of addresses and keeps the first occurrence of each.
func distinct(lists ...[]string) (addrs []string) {
	for _, addr := range slices.Concat(lists...) {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}

// suggest is like learn, but also makes addr the first address to try in the next round.
func (e *endpoints) suggest(addr string, cluster []byte) bool {
	if !e.learn(addr, cluster) {
		return false
	}
	e.hint = addr
	return true
}

// learn adds an address that a node of the given cluster has named. It returns false if the cluster
// is unknown, or if the endpoints are pinned and addr is not one of them.
func (e *endpoints) learn(addr string, cluster []byte) bool {
	switch {
	case len(cluster) == 0:
		return false
	case slices.Contains(e.configured, addr):
		return true
	case e.pinned:
		return false
	}
	if !bytes.Equal(e.records[addr].cluster, cluster) {
		e.update(addr, func(r *addressRecord) {
			r.cluster = cluster
			r.unproven = true
		})
	}
	e.learned = distinct(e.learned, []string{addr})
	if len(e.learned) > maxLearned {
		delete(e.records, e.learned[0])
		e.learned = e.learned[1:]
	}
	return true
}

// inherit copies what another client has learned, and prefers the given address.
func (e *endpoints) inherit(from *endpoints, first string) {
	e.learned = slices.Clone(from.learned)
	e.records = maps.Clone(from.records)
	e.hint = first
}

// markFailed records that a connection to addr failed or broke.
func (e *endpoints) markFailed(addr string, now time.Time) {
	e.update(addr, func(r *addressRecord) { r.failed, r.unusable = now, now })
}

// markReachable records that the node at addr responded.
func (e *endpoints) markReachable(addr string) {
	e.update(addr, func(r *addressRecord) { r.failed = time.Time{} })
}

// markUnusable records that the node at addr could not serve requests.
func (e *endpoints) markUnusable(addr string, now time.Time) {
	e.update(addr, func(r *addressRecord) { r.unusable = now })
}

// inCooldown reports whether a connection to addr failed within the last hintCooldown.
func (e *endpoints) inCooldown(addr string, now time.Time) bool {
	return now.Sub(e.records[addr].failed) < hintCooldown
}

// neverWorked reports whether addr is a learned address that has failed every attempt so far.
func (e *endpoints) neverWorked(addr string) bool {
	return e.records[addr].unproven && !e.records[addr].failed.IsZero()
}

// mayBeLoadBalancer reports whether the client may need a second connection to addr in order to
// reach a healthy node. With as many endpoints as a cluster has nodes, it tries the others instead.
func (e *endpoints) mayBeLoadBalancer(addr string) bool {
	return len(e.configured) < smallestCluster && slices.Contains(e.configured, addr)
}

// ordered returns all addresses. The preferred ones, which may be empty, come first. The rest
// follow in the order in which they were last unusable, oldest first. In a tie, configured
// addresses precede learned ones. Unproven addresses come last, because a firewall may silently
// drop all of them.
func (e *endpoints) ordered(preferred ...string) []string {
	known := slices.Concat(e.configured, e.learned)
	slices.SortStableFunc(known, func(a, b string) int { return e.records[a].unusable.Compare(e.records[b].unusable) })
	known = moveLast(known, func(addr string) bool { return e.records[addr].unproven })
	// A preferred address may be empty, or may have been evicted from the learned ones.
	isUnknown := func(addr string) bool { return !slices.Contains(known, addr) }
	return slices.DeleteFunc(distinct(preferred, known), isUnknown)
}

// moveLast returns the addresses with the matching ones at the end, and otherwise in the same
// order.
func moveLast(addrs []string, match func(string) bool) []string {
	others := slices.DeleteFunc(slices.Clone(addrs), match)
	return distinct(others, addrs)
}

// round returns the addresses for a session to try, and consumes the hint.
func (e *endpoints) round(now time.Time) []string {
	hint := e.hint
	e.hint = ""
	if e.inCooldown(hint, now) {
		return e.ordered()
	}
	return e.ordered(hint)
}

// watchRound returns the addresses for a watch to try, given that of the client's session. Nodes
// where a watch has just failed come last, followed only by addresses that have never worked.
func (e *endpoints) watchRound(connected string, now time.Time) []string {
	addrs := e.ordered(e.watchHint, connected)
	slices.SortStableFunc(addrs, func(a, b string) int {
		return cmp.Compare(e.watchPenalty(a, now), e.watchPenalty(b, now))
	})
	return moveLast(addrs, e.neverWorked)
}

// watchPenalty returns what remains of an address's watchCooldown.
func (e *endpoints) watchPenalty(addr string, now time.Time) time.Duration {
	return max(0, watchCooldown-now.Sub(e.records[addr].watchFailed))
}
