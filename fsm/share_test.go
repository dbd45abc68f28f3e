package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
)

func callFor(kind inbox.Kind, consumer, key, content string) inbox.Call {
	c := messageCall(kind, key, content)
	c.Name = consumer
	return c
}

// sharedQuotas holds, for each quota without a per-consumer setting, a low limit and a function
// that returns a call that takes some of it.
var sharedQuotas = []struct {
	limit Change
	take  func(consumer string, i int) inbox.Call
}{
	{Change{InboxMemoryBytes, mib}, func(consumer string, i int) inbox.Call {
		c := callFor(inbox.Process, consumer, "m", fmt.Sprint(i))
		c.Payload, c.PayloadBytes = make([]byte, 16*kib), 16*kib
		return c
	}},
	{Change{InboxMemoryBytes, mib}, func(consumer string, i int) inbox.Call {
		return callFor(inbox.Begin, consumer, fmt.Sprintf("%04000d", i), "")
	}},
	{Change{InboxDeadLetters, 16}, func(consumer string, i int) inbox.Call {
		return callFor(inbox.Process, consumer, "m", fmt.Sprint(i))
	}},
	{Change{InboxEntities, 16}, func(consumer string, i int) inbox.Call {
		c := callFor(inbox.Process, consumer, fmt.Sprint(i), "")
		c.Entity, c.Sequence = fmt.Sprint(i), 1
		return c
	}},
}

// takeUntilRejected returns the rejection and the number of calls that preceded it.
func (w *world) takeUntilRejected(consumer string, take func(string, int) inbox.Call) (*Response, int) {
	for i := 0; ; i++ {
		if a := w.run(message(take(consumer, i))); a.Failure != NoFailure {
			return a, i
		}
	}
}

func TestOneConsumerCannotFillAQuotaThatOthersNeed(t *testing.T) {
	for _, q := range sharedQuotas {
		name := settingInfos[q.limit.Setting].Name
		for _, own := range []Change{{InboxConsumerBytes, gib}, {InboxConsumerRecords, 1000}} {
			w := worldAt(t, FeatureLevel, q.limit, own)
			rejection, taken := w.takeUntilRejected("greedy", q.take)
			w.s = restored(t, snapshotOf(t, w.s))
			for i := range 2 {
				require.Equal(t, NoFailure, w.run(message(q.take("quiet", i))).Failure, name)
			}
			requireFull(t, rejection, inbox.DetailShareOf+name)
			require.Equal(t, InboxFailure+Failure(inbox.Full), w.run(message(q.take("greedy", taken))).Failure, name)
		}
	}
}

func TestOneConsumerMayUseAWholeQuotaUnlessConsumersAreLimited(t *testing.T) {
	for _, q := range sharedQuotas {
		for _, w := range []*world{worldAt(t, FeatureLevel, q.limit), worldAt(t, 3, q.limit, Change{InboxConsumerBytes, gib})} {
			rejection, _ := w.takeUntilRejected("only", q.take)
			requireFull(t, rejection, settingInfos[q.limit.Setting].Name)
		}
	}
}

func TestConsumerRegainsItsShareWhenItsDataExpires(t *testing.T) {
	entities := sharedQuotas[len(sharedQuotas)-1]
	w := worldAt(t, FeatureLevel, entities.limit, Change{InboxConsumerBytes, gib}, Change{InboxRetention, second})
	_, before := w.takeUntilRejected("greedy", entities.take)
	for w.s.Expirable() {
		w.advanceTime(second)
	}
	_, after := w.takeUntilRejected("greedy", entities.take)
	require.Equal(t, before, after)
}
