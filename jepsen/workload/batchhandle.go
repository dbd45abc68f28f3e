package workload

import (
	"context"
	"sync"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/history"
)

const (
	// handleLanes is well above the number of calls that Handle sends singly.
	handleLanes = 32
	// One in cancelOneIn calls is cancelled by its handler, and one in duplicateOneIn is a duplicate.
	cancelOneIn, duplicateOneIn = 4, 4
)

func (s *batchSender) callsHandle() bool { return s.name == HandleSender || s.name == LeaseSender }

// heads returns one message of each lane, because concurrent calls have no order.
func (s *batchSender) heads() (all []history.Delivery) {
	s.replaceFinishedEntities()
	for i := range s.lanes {
		l := &s.lanes[i]
		sequence := l.settled + 1
		if l.settled > 0 && s.random.IntN(duplicateOneIn) == 0 {
			sequence--
		}
		l.sent = max(l.sent, sequence)
		all = append(all, history.Delivery{Entity: l.entity, Sequence: sequence, Outcome: history.Unknown})
	}
	return all
}

// handle calls Handle for all messages at once, and records the calls as one operation.
func (s *batchSender) handle(ctx context.Context, c *client.Client, consumer *client.Consumer, all []history.Delivery) {
	op := s.begin(history.Handle, all)
	var calls sync.WaitGroup
	for i, d := range all {
		item, cancelled := s.item(c, d, history.BatchEntry(d.Sequence, op.ID)), s.random.IntN(cancelOneIn) == 0
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
			defer cancel()
			receipt, err := consumer.Handle(ctx, item.Message, func(_ context.Context, w *client.Work) ([]byte, error) {
				if w.Txn = item.Txn; cancelled {
					cancel()
				}
				return item.Result, nil
			})
			fillDelivery(&all[i], receipt, err)
		})
	}
	calls.Wait()
	op.Number = s.requests.Swap(0)
	s.end(op)
}
