package kvkafka

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ErrDataLoss is the error that stops Run if [Config].StopOnDataLoss is set.
var ErrDataLoss = errors.New("records were lost")

// checkPosition compares a batch with the partition's position, to report the jumps that franz-go
// makes without an error.
func (s *Source) checkPosition(b batch) error {
	if len(b.Records) == 0 {
		return nil // franz-go has reported the jump
	}
	// Only this goroutine writes the position.
	id, position := b.partition.id, b.partition.next.Offset
	if position > b.HighWatermark {
		return s.reportTruncation(
			&kgo.ErrDataLoss{Topic: id.topic, Partition: id.number, ConsumedTo: position, ResetTo: b.start.Offset})
	}
	// Compaction and aborted transactions also leave gaps, but they do not move the start of the log.
	if end := min(b.LogStartOffset, b.start.Offset); position < end {
		return s.reportDeletion(id, position, end-1)
	}
	return nil
}

func (s *Source) reportDeletion(id partitionID, first, last int64) error {
	args := []any{"topic", id.topic, "partition", id.number, "first_offset", first, "last_offset", last}
	offsets := fmt.Sprintf("offsets %d to %d", first, last)
	if first == last {
		// Other clients commit just before a marker. Kafka keeps no trace of what a deleted offset held.
		args = append(args, "may_be_transaction_marker", true)
		offsets = fmt.Sprintf("offset %d, which may have held only a transaction marker", first)
	}
	s.logger.Error("Kafka deleted records before the group consumed them", args...)
	return s.stopOnLoss(fmt.Errorf("topic %q, partition %d: Kafka deleted %s", id.topic, id.number, offsets))
}

// resets returns an empty batch for each truncation. The commit must move back even if no record
// follows, or the next owner would skip those that arrive later. Rebalances must be blocked.
func (s *Source) resets(fetches kgo.Fetches) (batches []batch) {
	fetches.EachError(func(topic string, number int32, err error) {
		loss, truncated := errors.AsType[*kgo.ErrDataLoss](err)
		if !truncated {
			return
		}
		id := partitionID{topic, number}
		if _, assigned := s.member.assignedCommits()[id]; assigned { // an error can outlive its assignment
			to := kgo.EpochOffset{Epoch: loss.ResetToEpoch, Offset: loss.ResetTo}
			batches = append(batches, batch{s.member.partition(id), to, kgo.FetchPartition{HighWatermark: to.Offset}})
		}
	})
	return batches
}

// reportTruncation reports that a broker lost the end of a partition, as it can after an unclean
// leader election.
func (s *Source) reportTruncation(loss *kgo.ErrDataLoss) error {
	s.logger.Error("Kafka truncated a partition", "topic", loss.Topic, "partition", loss.Partition,
		"consumed_to", loss.ConsumedTo, "reset_to", loss.ResetTo)
	return s.stopOnLoss(loss)
}

func (s *Source) stopOnLoss(cause error) error {
	if !s.config.StopOnDataLoss {
		return nil
	}
	return fmt.Errorf("%w: %w; to continue, reset the group's offset or unset Config.StopOnDataLoss", ErrDataLoss, cause)
}
