package kvkafka

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ErrDataLoss is the error that stops Run if [Config].StopOnDataLoss is set.
var ErrDataLoss = errors.New("records were lost")

// checkDeleted reports the records that Kafka deleted between the partition's position and a batch.
// franz-go skips them without an error. Compaction and aborted transactions also leave gaps, but
// they do not move the start of the log.
func (s *Source) checkDeleted(b batch) error {
	id := b.partition.id
	// Only this goroutine writes the position.
	first, end := b.partition.next.Offset, min(b.LogStartOffset, b.Records[0].Offset)
	if first >= end {
		return nil
	}
	s.logger.Error("Kafka deleted records before the group consumed them",
		"topic", id.topic, "partition", id.number, "first_offset", first, "last_offset", end-1)
	return s.stopOnLoss(fmt.Errorf("topic %q, partition %d: Kafka deleted offsets %d to %d",
		id.topic, id.number, first, end-1))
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
