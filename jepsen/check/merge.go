package check

import "github.com/kvonce/kvonce/jepsen/history"

// request identifies a write that must take effect at most once.
type request struct{ client, sequence uint64 }

// merged returns the operations of the given kinds, and combines attempts of the same request into
// one operation. Each operation's End field is the time by which it had definitely taken effect.
// That is the time of the first applied response to any attempt, or the constant forever if there
// was no such response.
func merged(ops []history.Operation, kinds ...history.Kind) []*history.Operation {
	wanted := map[history.Kind]bool{}
	for _, k := range kinds {
		wanted[k] = true
	}
	var all []*history.Operation
	byRequest := map[request]*history.Operation{}
	for i := range ops {
		if len(kinds) > 0 && !wanted[ops[i].Kind] {
			continue
		}
		op := withEffectiveEnd(ops[i])
		name := request{op.Client, op.Sequence}
		if first := byRequest[name]; first != nil && op.Sequence != 0 {
			merge(first, op)
			continue
		}
		byRequest[name] = op
		all = append(all, op)
	}
	return all
}

// withEffectiveEnd returns a copy of op whose End field is the time by which op had definitely
// taken effect.
func withEffectiveEnd(op history.Operation) *history.Operation {
	if op.Outcome == history.Unknown || op.End == 0 {
		op.End = forever
	}
	for i := range op.Attempts {
		a := &op.Attempts[i]
		if op.Outcome == history.Applied && op.Kind.Writes() && a.Outcome == history.Applied && a.End > 0 {
			op.End = min(op.End, a.End)
		}
	}
	return &op
}

// merge merges the second operation into the first. Both are attempts of the same request. An
// applied outcome takes precedence, because an effect cannot be undone. An attempt with a response
// takes precedence over an attempt without one.
func merge(first, other *history.Operation) {
	start, end := min(first.Start, other.Start), min(first.End, other.End)
	attempts := append(first.Attempts[:len(first.Attempts):len(first.Attempts)], other.Attempts...)
	if rank(other) > rank(first) {
		id := first.ID
		*first = *other
		first.ID = id
	}
	first.Start, first.End, first.Attempts = start, end, attempts
}

// rank scores how much an attempt reveals about its request. A higher rank takes precedence.
func rank(op *history.Operation) int {
	switch {
	case op.Outcome == history.Applied && op.Code == "":
		return 3
	case op.Outcome == history.Applied:
		return 2
	case op.Outcome == history.Failed:
		return 1
	}
	return 0
}

// byKey groups operations by key, and returns the keys in order of first use.
func byKey(ops []*history.Operation) (keys []string, groups map[string][]*history.Operation) {
	groups = map[string][]*history.Operation{}
	for _, op := range ops {
		if groups[op.Key] == nil {
			keys = append(keys, op.Key)
		}
		groups[op.Key] = append(groups[op.Key], op)
	}
	return keys, groups
}

// finalRead returns the last linearizable read that began after every acknowledged write had ended,
// or nil if there is none.
func finalRead(ops []*history.Operation) *history.Operation {
	var acknowledged int64 = -1
	for _, op := range ops {
		if op.Kind.Writes() && op.Outcome == history.Applied {
			acknowledged = max(acknowledged, op.End)
		}
	}
	var last *history.Operation
	for _, op := range ops {
		if linearizable(op) && op.Start > acknowledged && (last == nil || op.Start > last.Start) {
			last = op
		}
	}
	return last
}
