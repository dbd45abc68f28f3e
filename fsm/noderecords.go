package fsm

import "github.com/kvonce/kvonce/internal/state/canon"

// NodeRecords returns the node records in a log entry, or nil if the entry cannot be decoded. The
// call is cheap if the entry has no node records, so it can be made for every entry that is stored.
func NodeRecords(entry []byte) (records []Node) {
	if !hasItem(entry, ItemNode) {
		return nil
	}
	e, err := DecodeEntry(entry)
	if err != nil {
		return nil
	}
	for i := range e.Items {
		if e.Items[i].Kind == ItemNode {
			records = append(records, e.Items[i].Node)
		}
	}
	return records
}

// hasItem reports whether an entry contains an item of the given kind, without decoding the item
// bodies.
func hasItem(entry []byte, kind ItemKind) bool {
	r := canon.NewReader(entry)
	if r.Byte() == raiseLevelVersion {
		r.Uint()
	}
	r.Uint() // cluster time
	r.Uint() // wall time
	for range r.Count(uint64(r.Len())) {
		decodeKeepalive(r)
	}
	for range r.Count(uint64(r.Len())) {
		if ItemKind(r.Byte()) == kind {
			return true
		}
		r.Bytes(uint64(r.Len()))
	}
	return false
}
