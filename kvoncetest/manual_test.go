package kvoncetest_test

import (
	"testing"

	"github.com/kvonce/kvonce/kvoncetest"
)

func TestIncrementSurvivesALeaderCrash(t *testing.T) {
	cluster := kvoncetest.Start(t, 3)
	c := cluster.Client()

	cluster.CrashLeaderBeforeNextResponse()
	r, err := c.Increment(t.Context(), "visits", 1)

	if err != nil || !r.Replayed || r.Value != 1 {
		t.Fatalf("want the stored response with value 1, got %+v, %v", r, err)
	}
}
