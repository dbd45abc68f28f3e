package inbox

import (
	"cmp"
	"encoding/binary"
	"slices"
)

// sortedRecords returns the records in memory in key order, with or without the finished ones.
func (b *Inbox) sortedRecords(finished bool) []*Record {
	records, byConsumer := b.tail.appendTo(b.records.All()), map[ConsumerKey][]sortItem{}
	for _, r := range records {
		if finished || !r.State.finished() {
			byConsumer[r.ConsumerKey] = append(byConsumer[r.ConsumerKey], sortItem{record: r})
		}
	}
	records = records[:0]
	b.consumers.Scan(func(c *Consumer) bool {
		items := byConsumer[c.ConsumerKey]
		sortByMessage(items, 0)
		for _, it := range items {
			records = append(records, it.record)
		}
		return true
	})
	return records
}

type sortItem struct {
	digits uint64 // 8 bytes of the message key, padded with zeros
	record *Record
}

// sortByMessage sorts records whose keys agree before the offset, 8 bytes at a time. Comparing the
// keys themselves is several times slower, because each comparison misses the CPU's cache.
func sortByMessage(items []sortItem, offset int) {
	continues := func(it sortItem) bool { return len(it.record.Message) > offset }
	if len(items) < 8 || !slices.ContainsFunc(items, continues) {
		slices.SortFunc(items, func(x, y sortItem) int { return cmp.Compare(x.record.Message, y.record.Message) })
		return
	}
	for i, it := range items {
		var digits [8]byte
		copy(digits[:], it.record.Message[min(offset, len(it.record.Message)):])
		items[i].digits = binary.BigEndian.Uint64(digits[:])
	}
	slices.SortFunc(items, func(x, y sortItem) int { return cmp.Compare(x.digits, y.digits) })
	for len(items) > 0 {
		n := 1
		for n < len(items) && items[n].digits == items[0].digits {
			n++
		}
		sortByMessage(items[:n], offset+8)
		items = items[n:]
	}
}
