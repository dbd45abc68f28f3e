package logthrottle

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var start = time.Unix(1000, 0)

func allowed(l *Throttle, key string, at time.Duration) bool {
	ok, _ := l.Allow(key, start.Add(at))
	return ok
}

func TestEachKeyIsLoggedOncePerInterval(t *testing.T) {
	var l Throttle
	require.True(t, allowed(&l, "a", 0))
	require.True(t, allowed(&l, "b", 0))
	require.False(t, allowed(&l, "a", Interval-1))
	require.True(t, allowed(&l, "a", Interval))
	require.False(t, allowed(&l, "a", 2*Interval-1))
	require.True(t, allowed(&l, "a", 2*Interval))
}

func TestBackoffIsCappedAndResets(t *testing.T) {
	l := Throttle{MaxInterval: 4 * time.Minute}
	suppressedAt := map[int]int{}
	for second := range 700 {
		if ok, n := l.Allow("a", start.Add(time.Duration(second)*time.Second)); ok {
			suppressedAt[second] = n
		}
	}
	require.Equal(t, map[int]int{0: 0, 60: 59, 180: 119, 420: 239, 660: 239}, suppressedAt)
	require.True(t, allowed(&l, "a", 760*time.Second))
	require.True(t, allowed(&l, "a", 820*time.Second))
}

func TestMemoryIsBounded(t *testing.T) {
	var l Throttle
	lines := 0
	for i := range 2 * maxKeys {
		if allowed(&l, strconv.Itoa(i), 0) {
			lines++
		}
	}
	require.Equal(t, maxKeys+1, lines)
	require.Len(t, l.events, maxKeys+1)
	require.True(t, allowed(&l, "new", Interval))
	require.Len(t, l.events, 1, "idle keys are evicted")
}
