package engine

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// The window is checked against a simple model. The first outstanding sequence number is the lowest
// unresolved one, and the window's width limits how far ahead new sequence numbers may be (client
// registry rules; Raft thesis, section 6.3).
func TestWindowAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		width := rapid.Uint64Range(1, 9).Draw(t, "width")
		w := newWindow(width)
		unresolved := map[uint64]bool{}
		next := uint64(1)
		first := func() uint64 {
			for seq := uint64(1); seq < next; seq++ {
				if unresolved[seq] {
					return seq
				}
			}
			return next
		}
		t.Repeat(map[string]func(*rapid.T){
			"assign": func(t *rapid.T) {
				require.Equal(t, next-first() < width, w.hasCapacity())
				if !w.hasCapacity() {
					t.Skip("the window is full")
				}
				require.Equal(t, next, w.assign())
				unresolved[next] = true
				next++
			},
			"resolve": func(t *rapid.T) {
				// Resolving a number that is unassigned or already resolved must have no effect.
				seq := rapid.Uint64Range(0, next+1).Draw(t, "seq")
				w.resolve(seq, rapid.SampledFrom([]int{keepResponse, 0, 10, ackThresholdBytes}).Draw(t, "held"))
				delete(unresolved, seq)
			},
			"": func(t *rapid.T) {
				require.Equal(t, first(), w.first)
				require.Equal(t, next, w.next())
				require.Equal(t, len(unresolved), w.unresolved)
				require.GreaterOrEqual(t, w.unackedBytes, 0)
			},
		})
	})
}

// The window acknowledges only resolved sequence numbers beyond the first outstanding one, and only
// once their responses total ackThresholdBytes. It never acknowledges a sequence number that is
// marked with keepResponse.
func TestWindowAcknowledgesOnlyResolvedResponses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWindow(1000)
		held := map[uint64]int{}
		for range rapid.IntRange(1, 300).Draw(t, "requests") {
			w.assign()
		}
		for seq := uint64(2); seq < w.next(); seq++ {
			h := rapid.SampledFrom([]int{-2, keepResponse, 0, 100, ackThresholdBytes / 4}).Draw(t, "held")
			if h >= keepResponse {
				held[seq] = h
				w.resolve(seq, h)
			}
		}
		sum := w.unackedBytes
		ranges := w.takeAcks()
		require.Equal(t, sum >= ackThresholdBytes, len(ranges) > 0)
		require.LessOrEqual(t, len(ranges), maxAckRanges)
		last := uint64(0)
		for _, r := range ranges {
			require.Greater(t, r.Low, last, "ranges must be sorted and not adjacent")
			require.LessOrEqual(t, r.Low, r.High)
			last = r.High + 1
			for seq := r.Low; seq <= r.High; seq++ {
				h, resolved := held[seq]
				require.True(t, resolved)
				require.NotEqual(t, keepResponse, h)
				sum -= h
			}
		}
		require.Equal(t, sum, w.unackedBytes)
		w.resetAcks()
		require.GreaterOrEqual(t, w.unackedBytes, sum)
	})
}

// A response is acknowledged only once, unless resetAcks is called because the acknowledgement may
// have been lost.
func TestWindowAcknowledgesEachResponseOnce(t *testing.T) {
	w := newWindow(10)
	for range 4 {
		w.assign()
	}
	w.resolve(2, ackThresholdBytes)
	require.Len(t, w.takeAcks(), 1)
	require.Empty(t, w.takeAcks())
	w.resetAcks()
	require.Len(t, w.takeAcks(), 1)
	w.resolve(1, ackThresholdBytes)
	require.EqualValues(t, 3, w.first)
	require.Zero(t, w.unackedBytes)
}

// A request is known to have had no effect only if every attempt was refused, and never after an
// attempt was lost.
func TestAttemptTrackerReportsNoEffectOnlyIfAllAttemptsWereRefused(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var c attemptTracker
		inFlight, lost := 0, false
		t.Repeat(map[string]func(*rapid.T){
			"send": func(*rapid.T) { c.send(); inFlight++ },
			"refuse": func(t *rapid.T) {
				if inFlight == 0 {
					t.Skip()
				}
				c.settle()
				inFlight--
			},
			"lose": func(t *rapid.T) {
				if inFlight == 0 {
					t.Skip()
				}
				c.lose()
				inFlight, lost = inFlight-1, true
			},
			"": func(t *rapid.T) { require.Equal(t, inFlight == 0 && !lost, c.noEffect()) },
		})
	})
}
