package kvsqs

import (
	"errors"
	"maps"
	"strconv"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func (f *fakeSQS) deadLetter(e client.Envelope) request {
	require.NoError(f.t, e.Settler.DeadLetter(f.t.Context(), errors.New("bad\x00payment")))
	require.Equal(f.t, "dead", *f.last().QueueUrl)
	return f.last()
}

func TestDeadLetterIsIntactAtSizeAndAttributeLimits(t *testing.T) {
	const reason, consumer = "kvonce-reason", "kvonce-consumer"
	const fitsConsumer = 1024 - len("0"+"Binary"+"x") - len(consumer+"String"+"debits")
	annotations := map[string]string{reason: "bad payment", consumer: "debits", queueAttribute: "source"}
	for _, test := range []struct {
		attributes, bodyBytes int
		added                 []string
	}{
		{7, 1, []string{consumer, reason, queueAttribute}},
		{8, 1, []string{consumer, reason}},
		{9, 1, []string{consumer}},
		{10, 1, nil},
		{1, fitsConsumer, []string{consumer}},
		{1, fitsConsumer + 1, []string{queueAttribute}},
		{0, 1024, nil},
	} {
		withFake(t, func(t *testing.T, f *fakeSQS) {
			m := inGroup("")
			m.Body = aws.String(strings.Repeat("x", test.bodyBytes))
			m.Attributes[traceAttribute] = "Root=1"
			for i := range test.attributes {
				m.MessageAttributes[strconv.Itoa(i)] = types.MessageAttributeValue{DataType: new("Binary"), BinaryValue: []byte{0xff}}
			}
			want := maps.Clone(m.MessageAttributes)
			for _, name := range test.added {
				want[name] = text(annotations[name])
			}
			letter := f.deadLetter(f.deliver(m)[0])
			require.Equal(t, m.Body, letter.MessageBody)
			require.Equal(t, want, letter.MessageAttributes)
			require.Equal(t, "Root=1", *letter.MessageSystemAttributes[traceAttribute].StringValue)
			require.Nil(t, letter.MessageDeduplicationId, "a standard queue rejects it")
		})
	}
}

func TestFIFODeadLettersDeduplicateOnlyRetries(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		f.attributes["dead"]["FifoQueue"] = "true"
		m := inGroup("alice")
		m.Attributes[deduplicationAttribute] = "order-1"
		batch := f.deliver(m, m, inGroup(""))
		first := f.deadLetter(batch[0])
		require.Equal(t, "alice", *first.MessageGroupId)
		require.Equal(t, text("order-1"), first.MessageAttributes["kvonce-deduplication-id"])
		require.Equal(t, first, f.deadLetter(batch[0]))
		require.NotEqual(t, first.MessageDeduplicationId, f.deadLetter(batch[1]).MessageDeduplicationId)
		require.NotEmpty(t, f.deadLetter(batch[2]).MessageGroupId, "a FIFO queue requires it")
	})
}

func TestRedrivenDeadLetterGetsNewReason(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		m := inGroup("alice")
		m.Attributes[deduplicationAttribute] = "redrive"
		m.MessageAttributes[originalIDAttribute], m.MessageAttributes["kvonce-reason"] = text("order-1"), text("old")
		got := f.deadLetter(f.deliver(m)[0]).MessageAttributes
		require.Equal(t, text("order-1"), got[originalIDAttribute])
		require.Equal(t, text("bad payment"), got["kvonce-reason"])
	})
}

func TestDeadLetterFailsIfTheCopyIsNotStored(t *testing.T) {
	withFake(t, func(t *testing.T, f *fakeSQS) {
		e := f.deliver(inGroup(""))[0]
		f.failures = []string{"QueueDoesNotExist"}
		require.ErrorAs(t, e.Settler.DeadLetter(t.Context(), errors.New("poison")), new(*types.QueueDoesNotExist))
	})
}
