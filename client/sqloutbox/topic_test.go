package sqloutbox

import (
	"cmp"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// retryFor plays the relay and its database, with the longest backoff. It ends early when an event
// is confirmed.
func (s *sender) retryFor(d time.Duration, rows []*row) (failures int, confirmed bool) {
	for start := time.Now(); time.Since(start) < d && !confirmed; time.Sleep(250 * time.Millisecond) {
		now := time.Now().UnixMilli()
		page := slices.DeleteFunc(slices.Clone(rows), func(r *row) bool { return r.retryAt > now })
		slices.SortStableFunc(page, func(a, b *row) int { return cmp.Compare(a.retryAt, b.retryAt) })
		s.send(s.choose(toBatches(&scan{kind: due}, page)))
		synctest.Wait()
		taken := s.takeResults()
		for _, r := range taken.failed {
			r.retryAt, r.failures = now+min(int64(1000)<<r.failures, 30_000), r.failures+1
		}
		s.release(taken.ended)
		failures, confirmed = failures+len(taken.failed), len(taken.confirmed) > 0
	}
	return failures, confirmed
}

func TestOutageEndsWithinAMinuteAmong40EventsThatAlwaysFail(t *testing.T) {
	for healthy := int64(0); healthy <= 40; healthy += 5 {
		synctest.Test(t, func(t *testing.T) {
			var rows []*row
			for id := range int64(41) {
				rows = append(rows, &row{id: id})
			}
			repairedAt := time.Now().Add(probeAfter + time.Minute)
			s := leasedSender(t.Context(), 100, func(r *row) error {
				if r.id != healthy || time.Now().Before(repairedAt) {
					return errors.New("rejected")
				}
				return nil
			})
			s.retryFor(probeAfter, rows)
			probes, _ := s.retryFor(time.Minute, rows)
			require.LessOrEqual(t, probes, 60)
			_, confirmed := s.retryFor(time.Minute, rows)
			require.True(t, confirmed, "event %d", healthy)
		})
	}
}
