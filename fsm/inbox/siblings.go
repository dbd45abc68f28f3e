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
func (d *decider) keyLetters(match func(*DeadLetter) bool) []*DeadLetter {
	if !d.limits.TrackLeases || d.inbox.letters.Len() == 0 {
		return nil
	}
	var found []*DeadLetter
	key := d.call.Key // Capturing d would move every call to the heap.
	d.inbox.letters.Ascend(letterKey{Key: key}, func(letter *DeadLetter) bool {
		if letter.Key == key && match(letter) {
			found = append(found, letter)
		}
		return letter.Key == key
	})
	return found
}

// pending reports whether the message is retried or can be.
func (d *DeadLetter) pending() bool { return d.Retried || d.open() }

// closeSiblings returns closed copies of the key's dead letters that match, other than the one with
// the given fingerprint. An unclaimed dead letter stands for no particular body, and stays as it
// is.
func (d *decider) closeSiblings(fingerprint string, match func(*DeadLetter) bool) *[]*DeadLetter {
	var closed []*DeadLetter
	for _, letter := range d.keyLetters(match) {
		if letter.Fingerprint == fingerprint || letter.unclaimed() {
			continue
		}
		next := *letter
		next.Retried = false
		next.NeverSent = false
		next.Serial = d.newSerial()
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
func (d *decider) siblingRedriven() bool {
	return len(d.keyLetters(func(letter *DeadLetter) bool { return letter.Redrive != "" })) > 0
}

// pendingLetter returns the dead letter that a verdict on the call's key is about, or nil.
func (d *decider) pendingLetter() *DeadLetter {
	found := d.keyLetters((*DeadLetter).pending)
	if len(found) == 0 {
		return nil
	}
	return found[max(0, slices.IndexFunc(found, func(letter *DeadLetter) bool { return letter.Retried }))]
}

// settleLetters adds to a change what the verdict "applied" means for the key's dead letters: the
// message's own is deleted, as after a retry, and the others are closed.
func (d *decider) settleLetters(record *Record, change *Change) {
	own := record.Fingerprint
	letter := d.pendingLetter()
	isOwnLetter := letter != nil && (record.AnyFingerprint || letter.Fingerprint == own)
	if isOwnLetter && !letter.Retried {
		own = letter.Fingerprint
		change.discard = &letterKey{letter.Key, letter.Fingerprint}
	}
	change.closed = d.closeSiblings(own, (*DeadLetter).pending)
}
