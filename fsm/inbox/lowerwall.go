package inbox

// LowerWall adjusts the idempotency windows of unfinished external work for a decrease of the
// highest wall time from at.Wall to the confirmed time. It returns how many windows it closed.
//
// A record does not show which clock stamped it, so no window may get longer: each one moves back
// by the same amount as the highest wall time. A window is closed if that ends it, or if its start
// disagrees with the confirmed time by more than maxSkew. The holder of a closed window's lease can
// still complete the message. Otherwise the message becomes uncertain when the lease ends.
func (b *Inbox) LowerWall(at Moment, confirmed, maxSkew uint64) (closed uint64) {
	var open []*Record
	b.expiring.of(KindExternal).Ascend(&Record{}, func(r *Record) bool {
		if r.State != Uncertain && r.IdempotencyWindow > 0 {
			open = append(open, r)
		}
		return true
	})
	decrease := at.Wall - confirmed
	for _, r := range open {
		next := *r
		impliedNow := r.FirstWall + at.Time - r.FirstTime
		agrees := impliedNow <= confirmed+maxSkew && confirmed <= impliedNow+maxSkew
		if agrees && r.FirstWall >= decrease && at.Wall+maxSkew < r.FirstWall+r.IdempotencyWindow {
			next.FirstWall -= decrease
		} else {
			// The window is not set to 0, because a lease without a window can be extended forever.
			next.FirstWall, next.IdempotencyWindow = 0, 1
			closed++
		}
		b.setRecord(&next)
	}
	return closed
}
