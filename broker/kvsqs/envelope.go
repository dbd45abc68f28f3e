package kvsqs

import (
	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/kvonce/kvonce/broker/internal/adapter"
	"github.com/kvonce/kvonce/client/consume"
)

// envelope calls the user's functions for a message.
func (s *Source) envelope(m types.Message) consume.Envelope {
	extractor := adapter.Extractor[types.Message]{Key: s.config.Key, Prepare: s.config.Prepare, OrderKey: s.config.OrderKey}
	return extractor.Envelope(m, consume.Message{
		Body: []byte(aws.ToString(m.Body)), Topic: s.queue.name(), Headers: headersOf(m),
	})
}

// envelopes converts the messages of one response. Each envelope's Settler is a *settler.
func (s *Source) envelopes(messages []types.Message, describe func(types.Message) consume.Envelope) []consume.Envelope {
	envelopes := make([]consume.Envelope, len(messages))
	for _, group := range groupsOf(messages, s.queue.fifo) {
		// The messages of a group share one ownership context, so that no message is processed
		// ahead of an earlier message whose visibility timeout has expired.
		owned := adapter.NewOwnership()
		for _, i := range group {
			m := messages[i]
			e := adapter.Repeatable(m, describe)
			e.Redelivered = m.Attributes[receiveCountAttribute] != "1"
			e.Ownership, e.HeartbeatInterval = owned.Context, s.receiver.visibility/3
			e.Settler = newSettler(s, m, owned)
			envelopes[i] = e
		}
		if s.queue.fifo {
			keepGroupOrder(envelopes, group, messages[group[0]].Attributes[groupAttribute])
		}
	}
	return envelopes
}

// groupsOf returns the indexes of each FIFO message group's messages, in order. Without FIFO order,
// each message is a group of its own.
func groupsOf(messages []types.Message, fifo bool) (groups [][]int) {
	positions := map[string]int{}
	for i, m := range messages {
		id := m.Attributes[groupAttribute]
		if _, ok := positions[id]; !ok || !fifo || id == "" {
			positions[id], groups = len(groups), append(groups, nil)
		}
		groups[positions[id]] = append(groups[positions[id]], i)
	}
	return groups
}

// keepGroupOrder gives a message group one order key: the user's if the whole group shares it, and
// otherwise the group's ID. It can decide for one response at a time, because SQS returns no more
// of a group while any of its messages is in flight.
func keepGroupOrder(envelopes []consume.Envelope, group []int, id string) {
	key := envelopes[group[0]].OrderKey
	for _, i := range group {
		if key == "" || envelopes[i].OrderKey != key {
			key = id
			break
		}
	}
	for _, i := range group {
		envelopes[i].OrderKey = key
		if extract := envelopes[i].Extract; extract != nil {
			envelopes[i].Extract = func() consume.Envelope {
				again := extract()
				again.OrderKey = key
				return again
			}
		}
	}
}

func headersOf(m types.Message) consume.Headers {
	headers := make(consume.Headers, len(m.MessageAttributes))
	for name, value := range m.MessageAttributes {
		headers.Set(name, aws.ToString(value.StringValue)+string(value.BinaryValue))
	}
	return headers
}
