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
	for name, c := range map[string]struct {
		activity
		want stalls
	}{
		"hung loop":              {activity{loopSilent: true}, stalls{loop: time.Minute}},
		"slow application":       {activity{loopSilent: true, applying: true}, stalls{apply: time.Minute}},
		"overloaded loop":        {activity{loopSilent: true, delay: time.Second}, stalls{}},
		"suspended application":  {activity{applying: true, delay: time.Hour}, stalls{}},
		"replay or installation": {activity{loopSilent: true, applying: true, excused: true}, stalls{}},
	} {
		var s stalls
		for range time.Minute / pulseInterval {
			s.observe(c.activity)
		}
		require.Equal(t, c.want, s, name)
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
