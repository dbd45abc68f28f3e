package fsm

// DetailRefreshOwned is a value of [Response.Detail] that accompanies InvalidCommand. It means that
// the key of a refresh is ephemeral or in a lock's queue.
const DetailRefreshOwned = "refresh of an owned key"

// putKeepTTL never creates its key, which would bring back an expired key without an expiry.
func (s *State) putKeepTTL(o *Op, key string, old *record, out *OpResult) *Response {
	if !old.exists() {
		return failed(KeyNotFound, 0, "key")
	}
	if o.Previous {
		out.setKey(old, s.time)
	}
	return s.write(key, old, o.Value, old.deadline)
}

// refresh succeeds for a missing key, so that one transaction can renew many keys.
func (s *State) refresh(o *Op, old *record, out *OpResult) *Response {
	switch {
	case o.TTL == 0:
		return failed(InvalidCommand, 0, "ttl_ms")
	case o.TTL > maxKeyTTL:
		return failed(InvalidCommand, maxKeyTTL, "ttl_ms")
	case ownerOf(old.deadline) != 0 || old.inQueue():
		return failed(InvalidCommand, 0, DetailRefreshOwned)
	case old.exists():
		out.Number = 1
		s.scratch.valueBytes += uint64(len(old.value)) // the value is copied into the new record
		s.keys.setDeadline(*old, s.time+o.TTL)
	}
	return nil
}
