package check_test

import (
	"testing"
	"time"
)

func cpuTime(t *testing.T) time.Duration {
	t.Skip("measuring CPU time needs getrusage, which Windows lacks")
	return 0
}
