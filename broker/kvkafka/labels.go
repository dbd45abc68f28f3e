package kvkafka

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

// The headers that record where a dead letter came from.
const (
	topicHeader     = "kvonce-topic"
	partitionHeader = "kvonce-partition"
	offsetHeader    = "kvonce-offset"
	timestampHeader = "kvonce-timestamp"

	timestampLayout = "2006-01-02T15:04:05.000Z07:00"
)

var labelNames = []string{
	adapter.ConsumerHeader, topicHeader, partitionHeader, offsetHeader, timestampHeader, adapter.ReasonHeader,
	adapter.CodeHeader,
}

// labelChoices returns the headers to add to a dead letter, followed by ever smaller subsets for a
// record that is close to the topic's size limit.
func labelChoices(record *kgo.Record, consumer string, reason error) [][]kgo.RecordHeader {
	origin := []kgo.RecordHeader{
		{Key: adapter.ConsumerHeader, Value: []byte(adapter.HeaderValue(consumer))},
		{Key: topicHeader, Value: []byte(record.Topic)},
		{Key: partitionHeader, Value: strconv.AppendInt(nil, int64(record.Partition), 10)},
		{Key: offsetHeader, Value: strconv.AppendInt(nil, record.Offset, 10)},
		{Key: timestampHeader, Value: record.Timestamp.UTC().AppendFormat(nil, timestampLayout)},
	}
	text := kgo.RecordHeader{Key: adapter.ReasonHeader, Value: []byte(adapter.HeaderValue(reason.Error()))}
	choices := [][]kgo.RecordHeader{append(slices.Clip(origin), text), origin, origin[:1], nil}
	if code := adapter.CodeValue(reason); code != "" {
		all := append(slices.Clip(choices[0]), kgo.RecordHeader{Key: adapter.CodeHeader, Value: []byte(code)})
		return slices.Insert(choices, 0, all)
	}
	return choices
}

func withoutLabels(headers []kgo.RecordHeader) []kgo.RecordHeader {
	return slices.DeleteFunc(slices.Clone(headers), func(h kgo.RecordHeader) bool {
		return slices.Contains(labelNames, h.Key)
	})
}

// label returns the last value of a dead letter's header, or "".
func label(letter *kgo.Record, name string) string {
	for _, h := range slices.Backward(letter.Headers) {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

// restore returns the record that a dead letter is a copy of, and whether its origin is known. If
// not, the record has the dead letter's timestamp, partition and offset -1, and a topic only if
// there is no choice.
func restore(letter *kgo.Record, topics []string) (record *kgo.Record, hasOrigin bool) {
	record = cloneRecord(letter)
	record.Headers, record.LeaderEpoch = withoutLabels(record.Headers), -1
	topic := label(letter, topicHeader)
	partition, partitionErr := strconv.ParseInt(label(letter, partitionHeader), 10, 32)
	offset, offsetErr := strconv.ParseInt(label(letter, offsetHeader), 10, 64)
	timestamp, timestampErr := time.Parse(time.RFC3339, label(letter, timestampHeader))
	if topic != "" && cmp.Or(partitionErr, offsetErr, timestampErr) == nil {
		record.Topic, record.Partition, record.Offset = topic, int32(partition), offset
		record.Timestamp = timestamp.Local() // as franz-go returns it
		return record, true
	}
	record.Topic, record.Partition, record.Offset = "", -1, -1
	if len(topics) == 1 {
		record.Topic = topics[0]
	}
	return record, false
}

type lostField = adapter.Lost[kgo.Record]

// lostFields returns the fields that restore could not restore.
func lostFields(hasOrigin bool, topics []string) []lostField {
	lost := []lostField{
		{Field: "producer", Vary: func(r *kgo.Record) { r.ProducerID++; r.ProducerEpoch++ }},
		{Field: "leader epoch", Vary: func(r *kgo.Record) { r.LeaderEpoch = 1 }},
	}
	if hasOrigin {
		return lost
	}
	for _, topic := range topics {
		lost = append(lost, lostField{Field: "topic", Vary: func(r *kgo.Record) { r.Topic = topic }})
	}
	return append(lost,
		lostField{Field: "partition", Vary: func(r *kgo.Record) { r.Partition = 0 }},
		lostField{Field: "offset", Vary: func(r *kgo.Record) { r.Offset = 1 }},
		lostField{Field: "timestamp", Vary: func(r *kgo.Record) { r.Timestamp = time.Unix(1, 0) }})
}
