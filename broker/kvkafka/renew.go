package kvkafka

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// renewInterval is far below any practical offsets.retention.minutes, whose default is 7 days.
const renewInterval = 10 * time.Minute

// renew stores the assigned partitions' commits again, unchanged, after each assignment and then
// every renewInterval. Under KIP-848, Kafka measures an offset's retention from its last commit, so
// an idle partition would lose its offset as soon as the group has no members.
func (m *member) renew(ctx context.Context) error {
	unlock, err := m.lockCommits(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	due := m.assignedCommits()
	maps.DeleteFunc(m.renewed, func(_ partitionID, at time.Time) bool { return time.Since(at) >= m.renewInterval })
	maps.DeleteFunc(due, func(id partitionID, _ kgo.EpochOffset) bool { return !m.renewed[id].IsZero() })
	if len(due) == 0 {
		return nil
	}
	stored, err := m.storedCommits(ctx, slices.Collect(maps.Keys(due)))
	if err != nil {
		return err
	}
	err = m.send(ctx, stored, func() bool {
		current := m.assignedCommits()
		maps.DeleteFunc(current, func(id partitionID, _ kgo.EpochOffset) bool { _, ok := due[id]; return !ok })
		return maps.Equal(current, due)
	})
	if err != nil {
		return err
	}
	for id := range due {
		m.renewed[id] = time.Now()
	}
	return nil
}

// assignedCommits returns the offsets of the assigned partitions that have a commit. Unlike
// m.partitions, it includes those from which no record has arrived.
func (m *member) assignedCommits() map[partitionID]kgo.EpochOffset {
	offsets := map[partitionID]kgo.EpochOffset{}
	for topic, partitions := range m.kafka.CommittedOffsets() {
		for number, offset := range partitions {
			offsets[partitionID{topic, number}] = offset
		}
	}
	return offsets
}

// storedCommits reads the partitions' commits, and omits the partitions that have none.
func (m *member) storedCommits(ctx context.Context, ids []partitionID) (map[partitionID]commit, error) {
	numbers := map[string][]int32{}
	for _, id := range ids {
		numbers[id.topic] = append(numbers[id.topic], id.number)
	}
	stored := map[partitionID]commit{}
	for topic := range numbers {
		commits, err := fetchCommits(ctx, m.kafka, groupOf(m.kafka),
			kmsg.OffsetFetchRequestGroupTopic{Topic: topic, Partitions: numbers[topic]})
		if err != nil {
			return nil, err
		}
		for number, c := range commits {
			if c.offset.Offset >= 0 {
				stored[partitionID{topic, number}] = c
			}
		}
	}
	return stored, nil
}
