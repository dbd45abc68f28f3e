package raftguard

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// Bounds of the model that checks the Ahead log store. The model has 3 nodes, at most modelTerms
// terms and at most modelLog log entries. Each entry is represented only by its term. The model
// explores all interleavings of elections, appends, disk writes, RPCs and crashes.
const (
	modelNodes, modelTerms, modelLog = 3, 3, 4
)

// modelNode is a node's in-memory state, plus the number of its log entries that are on disk.
type modelNode struct {
	term      uint8
	leads     bool
	log       [modelLog]uint8 // the term of each entry; 0 past the end
	stored    uint8
	matches   [modelNodes]uint8 // leader only: entries acknowledged by each peer
	termStart uint8             // leader only: index of its first entry in the current term
}

type modelState struct {
	nodes [modelNodes]modelNode
	acked [modelLog]uint8 // entries reported as committed to clients or peers
}

// modelRules selects which safety rules of the Ahead log store apply. Disabling either rule must
// produce a violation.
type modelRules struct{ commitStored, termsLast bool }

func (n *modelNode) length() (l uint8) {
	for l < modelLog && n.log[l] != 0 {
		l++
	}
	return l
}

func (n *modelNode) add(entries ...uint8) bool {
	l := n.length()
	if int(l)+len(entries) > modelLog {
		return false
	}
	copy(n.log[l:], entries)
	return true
}

// enterTerm moves a node to a later term.
func (n *modelNode) enterTerm(term uint8, r modelRules) {
	n.term, n.leads, n.matches, n.termStart = term, false, [modelNodes]uint8{}, 0
	if r.termsLast {
		n.stored = n.length()
	}
}

// upToDate reports whether the log of node n is at least as up to date as the voter's log. Raft
// grants a vote only in that case.
func (n *modelNode) upToDate(voter *modelNode) bool {
	a, b := n.length(), voter.length()
	var lastA, lastB uint8
	if a > 0 {
		lastA = n.log[a-1]
	}
	if b > 0 {
		lastB = voter.log[b-1]
	}
	return lastA > lastB || (lastA == lastB && a >= b)
}

// elect makes node i the leader with the vote of one other node.
func (s modelState) elect(i, voter int, r modelRules) (modelState, bool) {
	n, v := &s.nodes[i], &s.nodes[voter]
	term := max(n.term, v.term) + 1
	if term > modelTerms || !n.upToDate(v) {
		return s, false
	}
	n.enterTerm(term, r)
	v.enterTerm(term, r)
	if !n.add(term) { // a leader's first entry is a no-op, which is written synchronously
		return s, false
	}
	n.leads, n.stored, n.termStart = true, n.length(), n.length()
	return s, true
}

// send replicates a prefix of the leader's log, of the given length, to a follower. It returns an
// error if the follower acknowledges entries that are not on its disk.
func (s modelState) send(from, to int, length uint8, r modelRules) (modelState, error) {
	l, f := &s.nodes[from], &s.nodes[to]
	if l.term > f.term {
		f.enterTerm(l.term, r)
	}
	same := uint8(0)
	for same < length && f.log[same] == l.log[same] {
		same++
	}
	if same < length { // storing new entries also flushes all pending ones
		clear(f.log[same:])
		copy(f.log[:length], l.log[:length])
		f.stored = length
	}
	l.matches[to] = max(l.matches[to], length)
	if f.stored < length {
		return s, fmt.Errorf("node %d confirms %d entries and has %d on its disk", to, length, f.stored)
	}
	return s, nil
}

// commit makes leader i commit the entries that a quorum has. It returns an error if those entries
// conflict with entries that were committed earlier.
func (s modelState) commit(i int, r modelRules) (modelState, error) {
	n := &s.nodes[i]
	agreed := uint8(0)
	for j := range s.nodes {
		if j != i {
			agreed = max(agreed, min(n.matches[j], n.length())) // one peer plus the leader is a quorum
		}
	}
	if agreed < n.termStart {
		return s, nil
	}
	if r.commitStored {
		agreed = min(agreed, n.stored)
	}
	for k := range agreed {
		if s.acked[k] != 0 && s.acked[k] != n.log[k] {
			return s, fmt.Errorf("entry %d was of term %d, and is of term %d", k+1, s.acked[k], n.log[k])
		}
		s.acked[k] = n.log[k]
	}
	return s, nil
}

// crash simulates a crash of node i by discarding all of its state that is not on disk.
func (s modelState) crash(i int) modelState {
	n := &s.nodes[i]
	clear(n.log[n.stored:])
	n.leads, n.matches, n.termStart = false, [modelNodes]uint8{}, 0
	return s
}

// next calls visit for every successor state.
func (s modelState) next(r modelRules, visit func(modelState, error)) {
	for i := range s.nodes {
		n := &s.nodes[i]
		visit(s.crash(i), nil)
		for j := range s.nodes {
			if j != i {
				if after, ok := s.elect(i, j, r); ok {
					visit(after, nil)
				}
			}
			if j != i && n.leads && s.nodes[j].term <= n.term {
				for length := n.matches[j] + 1; length <= n.length(); length++ {
					visit(s.send(i, j, length, r))
				}
			}
		}
		if !n.leads {
			continue
		}
		visit(s.commit(i, r))
		if after := s; after.nodes[i].add(n.term) {
			visit(after, nil)
		}
		if n.stored < n.length() {
			after := s
			after.nodes[i].stored++
			visit(after, nil)
		}
	}
}

// explore visits all reachable states and returns their number. It stops at the first violation.
func explore(r modelRules) (states int, violation error) {
	seen := map[modelState]bool{{}: true}
	for queue := []modelState{{}}; len(queue) > 0 && violation == nil; queue = queue[1:] {
		queue[0].next(r, func(s modelState, err error) {
			if err != nil {
				violation = err
			}
			if !seen[s] {
				seen[s] = true
				queue = append(queue, s)
			}
		})
	}
	return len(seen), violation
}

func TestAheadLogIsSafeInAllInterleavings(t *testing.T) {
	slow.Sequential(t)
	states, err := explore(modelRules{commitStored: true, termsLast: true})
	require.NoError(t, err)
	t.Logf("%d states", states)
	_, err = explore(modelRules{termsLast: true})
	require.ErrorContains(t, err, "was of term", "without waiting for the leader's own disk")
	_, err = explore(modelRules{commitStored: true})
	require.ErrorContains(t, err, "on its disk", "with a term stored before the entries of the previous term")
}
