package replica

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/replica/archive"
	"github.com/kvonce/kvonce/internal/replica/raftguard"
)

func TestOnlyUnexplainedTimeCountsAsStuck(t *testing.T) {
	const all = time.Minute
	type durations struct{ busy, stuck, apply, loop time.Duration }
	for name, c := range map[string]struct {
		activity
		delay time.Duration
		want  durations
	}{
		"hung loop":              {activity{probing: true}, 0, durations{busy: all, stuck: all, loop: all}},
		"slow application":       {activity{probing: true, applying: true}, 0, durations{busy: all, stuck: all, apply: all}},
		"overloaded loop":        {activity{probing: true}, time.Second, durations{}},
		"suspended application":  {activity{applying: true}, time.Hour, durations{}},
		"replay or installation": {activity{probing: true, applying: true, catchingUp: true}, 0, durations{busy: all}},
	} {
		var p pulse
		for range all / pulseInterval {
			p.observe(c.activity, c.delay)
		}
		got := durations{time.Duration(p.busy.Load()), time.Duration(p.stuck.Load()), p.applyStall, p.loopStall}
		require.Equal(t, c.want, got, name)
	}
}

func TestGoroutinesAreLoggedOnlyIfSomethingHangs(t *testing.T) {
	logged := func(err error) string {
		var out bytes.Buffer
		LogGoroutinesIfStuck(slog.New(slog.NewTextHandler(&out, nil)), fmt.Errorf("wrapped: %w", err))
		return out.String()
	}
	for _, err := range []error{&archive.StallError{}, &raftguard.DiskStallError{}, &raftguard.StuckTransferError{}} {
		require.Regexp(t, `count=1 stack=.* < replica.TestGoroutinesAreLoggedOnlyIfSomethingHangs stuck_test.go:\d+ < `, logged(err))
	}
	require.Empty(t, logged(errors.New("the disk is full")))
}
