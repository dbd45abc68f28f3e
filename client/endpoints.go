package client

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"time"
)

const (
	// maxLearned limits the number of addresses that are learned from leader hints rather than
	// configured.
	maxLearned = 16
	// hintCooldown is how long the client ignores leader hints for an address after failing to
	// connect to it. The address that the leader advertises may be unreachable from this machine.
	hintCooldown = time.Second
)

// endpoints tracks the known node addresses and chooses the order in which to try them.
type endpoints struct {
	pinned     bool
	configured []string
	// learned holds the leader addresses that nodes have reported, oldest first.
	learned []string
	// referrals has an entry for each learned address.
	referrals map[string]referral
	// hint is the address to try first. It applies only to the next round.
	hint string
	// failures holds the time of the last connection failure at each address. lastUnusable also
	// covers nodes that were reachable but could not serve requests.
	failures, lastUnusable map[string]time.Time
}

func newEndpoints(configured []string, pinned bool) *endpoints {
	return &endpoints{pinned: pinned, configured: distinct(configured), referrals: make(map[string]referral),
		failures: make(map[string]time.Time), lastUnusable: make(map[string]time.Time)}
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
	if configured := slices.Contains(e.configured, addr); configured || e.pinned || len(cluster) == 0 {
		return configured && len(cluster) > 0
	}
	r, known := e.referrals[addr]
	if !bytes.Equal(r.cluster, cluster) {
		e.referrals[addr] = referral{cluster: cluster}
	}
	if !known {
		e.learned = append(e.learned, addr)
	}
	if len(e.learned) > maxLearned {
		delete(e.referrals, e.learned[0])
		delete(e.failures, e.learned[0])
		delete(e.lastUnusable, e.learned[0])
		e.learned = e.learned[1:]
	}
	return true
}

// inherit copies what another client has learned, and prefers the given address.
func (e *endpoints) inherit(from *endpoints, first string) {
	e.learned, e.referrals, e.hint = slices.Clone(from.learned), maps.Clone(from.referrals), first
}

// markFailed records that a connection to addr failed or broke.
func (e *endpoints) markFailed(addr string, now time.Time) {
	e.failures[addr], e.lastUnusable[addr] = now, now
}

// markReachable records that the node at addr responded.
func (e *endpoints) markReachable(addr string) { delete(e.failures, addr) }

// markUnusable records that the node at addr could not serve requests.
func (e *endpoints) markUnusable(addr string, now time.Time) { e.lastUnusable[addr] = now }

// inCooldown reports whether a connection to addr failed within the last hintCooldown.
func (e *endpoints) inCooldown(addr string, now time.Time) bool {
	t, ok := e.failures[addr]
	return ok && now.Sub(t) < hintCooldown
}

// unproven reports whether addr was learned, and no node has been accepted there.
func (e *endpoints) unproven(addr string) bool {
	r, learned := e.referrals[addr]
	return learned && !r.proven
}

// neverWorked reports whether addr is a learned address that has failed every attempt so far.
func (e *endpoints) neverWorked(addr string) bool {
	_, failed := e.failures[addr]
	return failed && e.unproven(addr)
}

// round returns the addresses to try, in order. The hint comes first, followed by the addresses
// that have never been marked unusable. The rest follow in the order in which they were last
// marked, oldest first. In a tie, configured addresses precede learned ones. Unproven addresses come
// last, because a firewall may silently drop all of them.
func (e *endpoints) round(now time.Time) []string {
	addrs := slices.Concat(e.configured, e.learned)
	slices.SortStableFunc(addrs, func(a, b string) int { return cmp.Compare(e.sortKey(a), e.sortKey(b)) })
	hint := e.hint
	e.hint = ""
	if hint != "" && !e.inCooldown(hint, now) {
		addrs = append([]string{hint}, slices.DeleteFunc(addrs, func(a string) bool { return a == hint })...)
	}
	return addrs
}

// sortKey returns the time at which addr was last marked unusable, in Unix nanoseconds, or 0 if it
// has never been marked. An unproven address has the highest key.
func (e *endpoints) sortKey(addr string) int64 {
	if e.unproven(addr) {
		return math.MaxInt64
	}
	t, ok := e.lastUnusable[addr]
	if !ok {
		return 0
	}
	return t.UnixNano()
}
