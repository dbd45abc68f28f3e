package fsm

import "iter"

// ascending yields the records in [start, end), including expired ones. An empty end means
// unbounded.
func (k *keyspace) ascending(start, end string) iter.Seq[record] {
	return func(yield func(record) bool) { ascendRange(k.keys, start, end, yield) }
}

// descending is like ascending, but starts with the last record.
func (k *keyspace) descending(start, end string) iter.Seq[record] {
	return func(yield func(record) bool) {
		k.keys.Descend(end, func(p packed) bool { return p.Key() >= start && yield(p.unpack()) })
	}
}

// page returns the first unexpired records, up to limit keys and the cluster's page size. It
// returns at least one key if there is any.
func (s *State) page(
	records iter.Seq[record], limit uint64, keysOnly bool, convert func(record, uint64) KeyValue,
) (page []KeyValue, more bool) {
	if maxKeys := s.settings[PageKeys]; limit == 0 || limit > maxKeys {
		limit = maxKeys
	}
	var size uint64
	for r := range records {
		if r.expired(s.time) {
			continue
		}
		if keysOnly {
			r.value = ""
		}
		size += uint64(len(r.key) + len(r.value))
		full := uint64(len(page)) >= limit || size > s.settings[PageBytes]
		if full && len(page) > 0 {
			return page, true
		}
		page = append(page, convert(r, s.time))
	}
	return page, false
}
