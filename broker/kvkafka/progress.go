package kvkafka

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"slices"
	"sort"
	"strings"
)

const (
	progressPrefix = "kvonce replayed "
	// maxProgressBytes is Kafka's default for offset.metadata.max.bytes.
	maxProgressBytes = 4096
)

// offsetRange includes start and excludes end.
type offsetRange struct{ start, end int64 }

// progress holds the offsets of a dead-letter partition that need no replay, as sorted ranges with
// gaps between them.
//
// It is stored as an offset commit. The offset is the oldest dead letter that is left, and the
// metadata lists the ranges after it. Without that list, one dead letter that stays would bring
// back all later ones in every replay.
type progress []offsetRange

func (p *progress) add(start, end int64) {
	if start >= end {
		return
	}
	ranges := *p
	first := sort.Search(len(ranges), func(i int) bool { return ranges[i].end >= start })
	last := first
	for ; last < len(ranges) && ranges[last].start <= end; last++ {
		start, end = min(start, ranges[last].start), max(end, ranges[last].end)
	}
	*p = slices.Replace(ranges, first, last, offsetRange{start, end})
}

// skip returns the first offset, at or after the given one, that may need a replay.
func (p progress) skip(offset int64) int64 {
	i := sort.Search(len(p), func(i int) bool { return p[i].end > offset })
	if i < len(p) && p[i].start <= offset {
		return p[i].end
	}
	return offset
}

// encode returns the offset and the metadata to commit. If the metadata would exceed maxBytes, it
// omits the shortest ranges, whose dead letters the next replay then reads again.
func (p progress) encode(maxBytes int) (offset int64, metadata string) {
	offset = p.skip(0)
	longest := slices.DeleteFunc(slices.Clone(p), func(r offsetRange) bool { return r.end <= offset })
	slices.SortStableFunc(longest, func(a, b offsetRange) int { return cmp.Compare(b.end-b.start, a.end-a.start) })
	for n := min(len(longest), maxBytes/2); n > 0; n = n * 9 / 10 {
		if metadata = encodeRanges(offset, slices.Clone(longest[:n])); len(metadata) <= maxBytes {
			return offset, metadata
		}
	}
	return offset, ""
}

// encodeRanges writes the offset, and then each boundary's distance from the previous one.
func encodeRanges(offset int64, ranges []offsetRange) string {
	slices.SortFunc(ranges, func(a, b offsetRange) int { return cmp.Compare(a.start, b.start) })
	data := binary.AppendUvarint(nil, uint64(offset))
	for _, r := range ranges {
		data = binary.AppendUvarint(data, uint64(r.start-offset))
		data = binary.AppendUvarint(data, uint64(r.end-r.start))
		offset = r.end
	}
	return progressPrefix + base64.RawStdEncoding.EncodeToString(data)
}

// decodeProgress ignores metadata that was not written for the committed offset, so that an
// operator can move the offset with Kafka's tools.
func decodeProgress(stored commit) (p progress) {
	offset := stored.offset.Offset
	p.add(0, offset)
	text, ok := strings.CutPrefix(stored.metadata, progressPrefix)
	data, err := base64.RawStdEncoding.DecodeString(text)
	if !ok || err != nil {
		return p
	}
	var boundaries []int64
	for position := int64(0); len(data) > 0; {
		distance, size := binary.Uvarint(data)
		if size <= 0 {
			return p
		}
		position, data = position+int64(distance), data[size:]
		boundaries = append(boundaries, position)
	}
	if len(boundaries)%2 == 1 && boundaries[0] == offset && slices.IsSorted(boundaries) {
		for pair := range slices.Chunk(boundaries[1:], 2) {
			p.add(pair[0], pair[1])
		}
	}
	return p
}
