package kvkafka

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/kvonce/kvonce/internal/sys/logthrottle"
)

// blockedInterval is longer than a leader election or an ordinary transaction.
const blockedInterval = 30 * time.Second

// blockedWatch logs why a topic's records cannot be read. For franz-go, a partition that has no
// leader or is behind an open transaction looks like an idle one.
type blockedWatch struct {
	kafka *kgo.Client
	topic string
	log   *logthrottle.Logger

	// These are the results of the previous check.
	failed bool
	open   map[int32]int64 // the first offset of each partition's oldest open transaction
}

func (w *blockedWatch) run(ctx context.Context, interval time.Duration) {
	for ticks := time.Tick(interval); ; {
		select {
		case <-ticks:
			w.check(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// check warns about whatever the previous check found too.
func (w *blockedWatch) check(ctx context.Context) {
	open, err := w.openTransactions(ctx)
	if err != nil && w.failed && ctx.Err() == nil {
		w.log.Warn("part of a Kafka topic is unavailable; waiting", "topic", w.topic, "error", err)
	}
	for partition, offset := range open {
		if previous, ok := w.open[partition]; ok && previous == offset {
			w.log.Warn("an open transaction holds back a Kafka partition; waiting",
				"topic", w.topic, "partition", partition, "offset", offset)
		}
	}
	w.failed, w.open = err != nil, open
}

func (w *blockedWatch) openTransactions(ctx context.Context) (map[int32]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, blockedInterval)
	defer cancel()
	topic, err := describeTopic(ctx, w.kafka, w.topic)
	if err != nil {
		return nil, err
	}
	var numbers []int32
	for _, p := range topic.Partitions {
		if p.Leader < 0 {
			return nil, fmt.Errorf("partition %d has no leader", p.Partition)
		}
		numbers = append(numbers, p.Partition)
	}
	// The end is read first, so that records which arrive in between are not taken for open ones.
	ends, err := listOffsetsAt(ctx, w.kafka, w.topic, numbers, logEnd, readUncommitted)
	if err != nil {
		return nil, err
	}
	open, err := listOffsets(ctx, w.kafka, w.topic, numbers, logEnd)
	for partition, stable := range open {
		if stable >= ends[partition] {
			delete(open, partition)
		}
	}
	return open, err
}
