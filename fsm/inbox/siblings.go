package inbox

import "slices"

// The bodies that arrive under one key may be one business event, or different events whose
// producer reused the key. Only an operator can tell. From feature level 4, a rejected message
// therefore stays retryable only until another body of its key is redriven or takes the key. Its
// dead letter is then closed: it counts as resolved, and only a redrive, which names it, can run
// it.

// open reports whether the dead letter waits for a retry.
func (d *DeadLetter) open() bool { return d.retryable() && d.Waiting() }

// Waiting reports whether the dead letter waits for an operator, who has not retried, redriven or
// replaced it.
func (d *DeadLetter) Waiting() bool { return !d.Retried && d.Redrive == "" && d.ReplacedBy == "" }

// keyLetters returns the dead letters of the call's key that match, or none below feature level 4.
func (x *call) keyLetters(match func(*DeadLetter) bool) []*DeadLetter {
	if !x.lim.TrackLeases || x.b.letters.Len() == 0 {
		return nil
	}
	var found []*DeadLetter
	key := x.Key // Capturing x would move every call to the heap.
	x.b.letters.Ascend(letterKey{Key: key}, func(d *DeadLetter) bool {
		if d.Key == key && match(d) {
			found = append(found, d)
		}
		return d.Key == key
	})
	return found
}

// pending reports whether the message is retried or can be.
func (d *DeadLetter) pending() bool { return d.Retried || d.open() }

// closeSiblings returns closed copies of the key's dead letters that match, other than the one with
// the given fingerprint. An unclaimed dead letter stands for no particular body, and stays as it
// is.
func (x *call) closeSiblings(fingerprint string, match func(*DeadLetter) bool) *[]*DeadLetter {
	var closed []*DeadLetter
	for _, d := range x.keyLetters(match) {
		if d.Fingerprint == fingerprint || d.unclaimed() {
			continue
		}
		next := *d
		next.Retried, next.NeverSent, next.Serial = false, false, x.newSerial()
		if next.Reason == ReasonRejected {
			next.Reason = ReasonResolved
		}
		closed = append(closed, &next)
	}
	if closed == nil {
		return nil
	}
	return new(closed)
}

// siblingRedriven reports whether the key has a redriven dead letter. That matters if the redrive
// closed nothing, because it came before feature level 4 or before the rejection.
func (x *call) siblingRedriven() bool {
	return len(x.keyLetters(func(d *DeadLetter) bool { return d.Redrive != "" })) > 0
}

// pendingLetter returns the dead letter that a verdict on the call's key is about, or nil.
func (x *call) pendingLetter() *DeadLetter {
	found := x.keyLetters((*DeadLetter).pending)
	if len(found) == 0 {
		return nil
	}
	return found[max(0, slices.IndexFunc(found, func(d *DeadLetter) bool { return d.Retried }))]
}

// settleLetters adds to c what the verdict "applied" on r means for the key's dead letters: the
// message's own is deleted, as after a retry, and the others are closed.
func (x *call) settleLetters(r *Record, c *Change) {
	own := r.Fingerprint
	if d := x.pendingLetter(); d != nil && !d.Retried && (r.AnyFingerprint || d.Fingerprint == own) {
		own, c.discard = d.Fingerprint, &letterKey{d.Key, d.Fingerprint}
	}
	c.closed = x.closeSiblings(own, (*DeadLetter).pending)
}
