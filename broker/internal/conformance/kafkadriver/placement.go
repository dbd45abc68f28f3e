package kafkadriver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Coordinate makes a broker the coordinator of all groups.
func (a *Admin) Coordinate(t testing.TB, id int) { a.Lead(t, id, "__consumer_offsets") }

// Lead makes a broker the leader of all partitions of the topics.
func (a *Admin) Lead(t testing.TB, id int, topics ...string) {
	var replicas []int32 // The first is the preferred leader.
	for i := range a.seeds {
		replicas = append(replicas, int32((id+i)%len(a.seeds)))
	}
	require.NoError(t, retry(t.Context(), func(ctx context.Context) error {
		metadata, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, a.kafka.SeedBrokers()[id])
		if err != nil {
			return err
		}
		moves := kmsg.NewPtrAlterPartitionAssignmentsRequest()
		for _, topic := range metadata.Topics {
			if move := reassign(topic, replicas); slices.Contains(topics, move.Topic) && len(move.Partitions) > 0 {
				moves.Topics = append(moves.Topics, move)
			}
		}
		if len(moves.Topics) == 0 {
			return nil
		}
		_, moveErr := moves.RequestWith(ctx, a.kafka)
		_, electErr := kmsg.NewPtrElectLeadersRequest().RequestWith(ctx, a.kafka)
		return errors.Join(fmt.Errorf("broker %d does not lead %v yet", id, moves.Topics), moveErr, electErr)
	}))
}

// reassign lists the partitions that have other replicas or another leader than the first replica.
func reassign(topic kmsg.MetadataResponseTopic, replicas []int32) kmsg.AlterPartitionAssignmentsRequestTopic {
	move := kmsg.AlterPartitionAssignmentsRequestTopic{Topic: *topic.Topic}
	for _, p := range topic.Partitions {
		if p.Leader != replicas[0] || !slices.Equal(p.Replicas, replicas) {
			move.Partitions = append(move.Partitions,
				kmsg.AlterPartitionAssignmentsRequestTopicPartition{Partition: p.Partition, Replicas: replicas})
		}
	}
	return move
}
