package clients

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRecoveryIgnoresABurstBetweenTwoOutages(t *testing.T) {
	const rate, hold = 50, 4 * time.Second
	fault := time.Unix(0, 0)
	var p Progress
	succeed := func(writes int, from, apart time.Duration) {
		for i := range writes {
			p.Add(Progress{Acks: Acks{fault.Add(from + time.Duration(i)*apart)}})
		}
	}
	succeed(500, 9300*time.Millisecond, time.Second/rate)
	succeed(250, 5*time.Second, time.Millisecond) // the backlog
	succeed(1, 9*time.Second, 0)
	took, ok := p.Acks.Recovery(fault, fault.Add(20*time.Second), rate, hold)
	require.True(t, ok)
	require.Equal(t, 9300*time.Millisecond, took)
	_, ok = p.Acks.Recovery(fault, fault.Add(13*time.Second), rate, hold)
	require.False(t, ok, "the rate has not held for long enough")
	_, ok = p.Acks.Recovery(fault, fault.Add(20*time.Second), 1.2*rate, hold)
	require.False(t, ok, "less than 90% succeeds")
}

func TestLedgerRejectsLostAndRepeatedWrites(t *testing.T) {
	ledger := Ledger{"a": {Acknowledged: 2, Unknown: 1}}
	for applied, balances := range []bool{false, false, true, true, false} {
		require.Equal(t, balances, ledger.Balance(map[string]int64{"a": int64(applied)}) == nil, applied)
	}
}
