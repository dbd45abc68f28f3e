package inbox

// DueConsumers returns up to limit consumers that have expired items, ordered by their earliest
// deadlines. The result does not depend on which records are archived.
func (b *Inbox) DueConsumers(now uint64, limit int) (due []ConsumerKey) {
	if deadline, ok := b.NextDue(); !ok || deadline > now {
		return nil
	}
	seen := map[ConsumerKey]bool{}
	b.heads.Ascend(head{}, func(h head) bool {
		if h.deadline <= now && !seen[h.ConsumerKey] {
			seen[h.ConsumerKey] = true
			due = append(due, h.ConsumerKey)
		}
		return h.deadline <= now && len(due) < limit
	})
	return due
}

// RemoveDueRun is like [Inbox.RemoveDue] for a run of one consumer's items, which are all of one
// kind. It returns that kind and their number n, which is 0 only if nothing is due. The run ends
// once maxItems have expired or maxBytes are freed. It may end earlier, depending on which records
// are archived, so the caller must repeat the call.
func (b *Inbox) RemoveDueRun(c ConsumerKey, now, maxItems, maxBytes uint64) (kind byte, n uint64) {
	h, ok := b.nextHeadOf(c)
	if !ok || h.deadline > now {
		return 0, 0
	}
	x := run{now: now, maxItems: maxItems, maxBytes: maxBytes}
	b.expire(h, &x)
	return h.kind, max(1, x.items) // a run counts only archived items
}

func (b *Inbox) nextHeadOf(c ConsumerKey) (next head, ok bool) {
	if next, ok = b.heads.Min(); !ok || next.ConsumerKey == c {
		return next, ok
	}
	ok = false
	b.eachFirst(c, func(w expiryItem) {
		if h := b.headOf(w); !ok || h.less(next) {
			next, ok = h, true
		}
	})
	return next, ok
}
