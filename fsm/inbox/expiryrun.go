package inbox

// run is a series of expiries in one lane of archived records. It has the same effect as expiring
// the items one by one, but updates the inbox's indexes and totals only once.
type run struct {
	now, maxItems, maxBytes uint64
	items, bytes            uint64 // removed so far
	end                     uint64 // the result of Inbox.runEnd, or 0 if it was not needed yet
}

// continues counts an expiry that freed the given bytes, and reports whether the run also includes
// next, the lane's new first item.
func (r *run) continues(b *Inbox, freed uint64, next expiryItem) bool {
	r.items, r.bytes = r.items+1, r.bytes+freed
	if next.kind == 0 || r.items >= r.maxItems || r.bytes >= r.maxBytes {
		return false
	}
	h := b.headOf(next)
	if h.deadline > r.now {
		return false
	}
	if r.end == 0 {
		r.end = b.runEnd(h)
	}
	return h.deadline < r.end
}

// runEnd returns the deadline from which another of the consumer's lanes may go before that of h.
func (b *Inbox) runEnd(h head) uint64 {
	end := ^uint64(0)
	b.eachFirst(h.ConsumerKey, func(w expiryItem) {
		switch other := b.headOf(w); {
		case other.lane == h.lane:
		case other.lane == laneArchivedResult && other.kind == KindRecord: // results go with their records
		case other.kind > h.kind: // h wins a tie
			end = min(end, other.deadline+1)
		default:
			end = min(end, other.deadline)
		}
	})
	return end
}
