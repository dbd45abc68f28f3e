package archive

import (
	"bytes"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/kvonce/kvonce/fsm/inbox"
)

// markers maps a consumer to a cluster time. The consumer's rows before that time no longer contain
// results. Only consumers whose results expire before their records have a marker. Markers are
// persisted so that the first cleanup after a restart does not have to reread those rows.
type markers map[inbox.ConsumerKey]uint64

func readMarkers(db *pebble.DB) (m markers, err error) {
	it, err := db.NewIter(within(markerTag))
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, it.Close()) }()
	m = markers{}
	for ok := it.First(); ok; ok = it.Next() {
		key := it.Key()
		since, n := binary.Uvarint(it.Value())
		if len(key) < consumerHeaderBytes || len(key) != consumerBytes(key) || n <= 0 {
			return nil, corrupt("a cleanup marker is malformed")
		}
		m[consumerOf(key)] = since
	}
	return m, nil
}

// writeMarkers adds changed markers to the next ingestion. A value of 0 deletes the marker.
func (w *writer) writeMarkers(changed markers) error {
	if len(changed) == 0 {
		return nil
	}
	keyOf := func(c inbox.ConsumerKey) []byte { return appendConsumer(nil, markerTag, c) }
	consumers := slices.SortedFunc(maps.Keys(changed), func(a, b inbox.ConsumerKey) int { return bytes.Compare(keyOf(a), keyOf(b)) })
	return w.writeTable(false, func(t *sstable.Writer) (err error) {
		for _, c := range consumers {
			if since := changed[c]; since > 0 {
				w.db.stripped[c] = since
				err = errors.Join(err, t.Set(keyOf(c), binary.AppendUvarint(nil, since)))
			} else {
				delete(w.db.stripped, c)
				err = errors.Join(err, t.Delete(keyOf(c)))
			}
		}
		return err
	})
}
