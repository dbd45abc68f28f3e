package sqloutbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client/consume"
)

func keyed(key, topic string, count int) (rows []*row) {
	for i := range count {
		rows = append(rows, &row{id: int64(i), topic: topic, orderKey: sql.NullString{String: key, Valid: true}})
	}
	return rows
}

func leasedSender(ctx context.Context, slots int, attempt func(*row) error) *sender {
	s := newSender(ctx, slots, attempt)
	s.setLease(time.Now().Add(time.Hour))
	return s
}

func (s *sender) takeResults() (r results) {
	s.moveResults(&r)
	return r
}

func (s *sender) sendRows(rows []*row) { s.send(s.choose(toBatches(&scan{kind: keys}, rows))) }

func TestSenderStartsAnEventOnlyAfterItsPredecessorIsConfirmed(t *testing.T) {
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			random, slots := rand.New(rand.NewPCG(seed, 0)), 1+int(seed%8)
			var rows []*row
			for key := range 10 {
				rows = append(rows, keyed(fmt.Sprint(key), "", 20)...)
			}
			for _, r := range rows { // The body has the duration and the result.
				r.topic, r.body = fmt.Sprint(random.IntN(3)), []byte{byte(random.IntN(250)), byte(random.IntN(20))}
			}
			var mu sync.Mutex
			var running atomic.Int64
			confirmed := map[string]int64{}
			s := leasedSender(t.Context(), slots, func(r *row) error {
				assert.LessOrEqual(t, running.Add(1), int64(slots))
				defer running.Add(-1)
				time.Sleep(time.Duration(r.body[0]) * 5 * time.Millisecond)
				mu.Lock()
				defer mu.Unlock()
				assert.Equal(t, confirmed[r.orderKey.String], r.id)
				if r.body[1] == 0 {
					return errors.New("rejected")
				}
				confirmed[r.orderKey.String]++
				return nil
			})
			s.sendRows(rows)
			time.Sleep(10 * time.Minute)
			taken := s.takeResults()
			require.NotEmpty(t, taken.confirmed)
			require.Len(t, taken.ended, len(s.busy))
			s.release(taken.ended)
			s.forgetUnusedTopics()
			require.Zero(t, s.running+len(s.waiting)+len(s.busy)+s.loadedBytes)
			require.LessOrEqual(t, len(s.topics), len(taken.failed))
		})
	}
}

func TestNoBatchStartsAfterTheLeaseExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSender(t.Context(), 1, func(*row) error { time.Sleep(2 * time.Second); return nil })
		s.setLease(time.Now().Add(leaseTime))
		for key := range 10 {
			s.sendRows(keyed(fmt.Sprint(key), fmt.Sprint(key), 1))
		}
		time.Sleep(time.Hour)
		require.Len(t, s.takeResults().confirmed, 3)
	})
}

func TestBatchLoadsWhatItCanSendInATimeSlice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leasedSender(t.Context(), 1, func(*row) error { time.Sleep(300 * time.Millisecond); return nil })
		s.sendRows(keyed("a", "t", 1))
		time.Sleep(time.Second)
		require.Len(t, s.choose(toBatches(&scan{kind: keys}, keyed("b", "t", 100)))[0].rows, 17)
	})
}

func TestScanWaitsBrieflyForATopicsFirstConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, sc := leasedSender(t.Context(), 4, func(*row) error { <-t.Context().Done(); return nil }), &scan{kind: unordered}
		var page []*row
		for id := range int64(pageRows) {
			page = append(page, &row{id: id + 1})
		}
		for _, next := range []int64{0, 0, pageRows} {
			sc.arguments("")
			s.send(s.choose(toBatches(sc, sc.advance(page))))
			require.Equal(t, next, sc.afterID)
			require.Equal(t, next > 0, sc.hasMore())
			time.Sleep(undecidedFor * 2 / 3)
		}
	})
}

func TestScanDoesNotWaitForATopicThatParksItsEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leasedSender(t.Context(), 4, func(*row) error { return consume.GiveUp(errors.New("unwanted")) })
		s.sendRows(keyed("a", "t", 1))
		synctest.Wait()
		require.False(t, s.topics["t"].isUndecided())
	})
}

func TestBatchGivesItsSlotToAWaitingOneAfterItsTimeSlice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leasedSender(t.Context(), 1, func(*row) error { time.Sleep(300 * time.Millisecond); return nil })
		s.sendRows(append(keyed("a", "t", 100), keyed("b", "u", 1)...))
		time.Sleep(time.Hour)
		confirmed := s.takeResults().confirmed
		require.Len(t, confirmed, 5)
		require.Equal(t, "b", confirmed[4].orderKey.String)
	})
}

func TestLargeBodiesShortenNewBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leasedSender(t.Context(), 100, func(*row) error { return nil })
		large, body := keyed("a", "t", 65), make([]byte, 1<<20)
		for _, r := range large {
			r.body = body
		}
		s.topics["t"] = &topic{running: map[bool]int{}, confirmedAt: time.Now()}
		s.sendRows(large)
		next := func() []*row { return s.choose(toBatches(&scan{kind: keys}, keyed("b", "t", 9)))[0].rows }
		require.Len(t, next(), 1)
		synctest.Wait()
		s.release(s.takeResults().ended)
		require.Len(t, next(), 9)
	})
}

func TestKeyAtTheEndOfAPageStartsTheNextPage(t *testing.T) {
	for first, want := range map[int]struct {
		rows    int
		fromKey string
	}{199: {199, "b"}, 100: {200, "b\x01"}, 200: {200, "a\x01"}} {
		sc := &scan{kind: keys}
		require.Len(t, sc.advance(append(keyed("a", "t", first), keyed("b", "t", pageRows-first)...)), want.rows)
		require.Equal(t, want.fromKey, sc.fromKey)
	}
}
