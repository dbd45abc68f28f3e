package conformance

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/broker/internal/adapter"
)

func balancedLedger() *ledger {
	first, second, letter := newMessage("1", "a"), newMessage("2", "a"), newMessage("3", "b")
	letter.Headers[adapter.ReasonHeader], letter.Headers[adapter.ConsumerHeader] = "rejected", "payments"
	letter.Headers[adapter.CodeHeader] = "DEAD"
	return &ledger{
		consumer: "payments", ordered: true, external: true,
		healthy: []Message{first, second}, poison: []Message{newMessage("3", "b")},
		applied: []string{first.id(), second.id()}, effects: map[string]int{first.id(): 1, second.id(): 1},
		strays: []Message{newMessage("4", "c")}, deadLetters: []Message{letter, letter, newMessage("4", "c")},
		maybeSent: []string{"3"}, uncertain: []string{"3"},
	}
}

func TestAuditDetectsEachViolation(t *testing.T) {
	require.Empty(t, balancedLedger().audit())
	for name, test := range map[string]struct {
		want   violation
		change func(*ledger)
	}{
		"missing commit":      {lost, func(l *ledger) { l.applied = l.applied[1:] }},
		"missing dead letter": {lost, func(l *ledger) { l.deadLetters = l.deadLetters[2:] }},
		"missing stray":       {lost, func(l *ledger) { l.deadLetters = l.deadLetters[:2] }},
		"relabelled stray":    {alteredDeadLetter, func(l *ledger) { l.deadLetters[2].Headers[adapter.ConsumerHeader] = "x" }},
		"second commit":       {appliedTwice, func(l *ledger) { l.applied = append(l.applied, l.applied[0]) }},
		"poison applied":      {wronglyApplied, func(l *ledger) { l.applied = append(l.applied, l.poison[0].id()) }},
		"reordered":           {outOfOrder, func(l *ledger) { slices.Reverse(l.applied) }},
		"second effect":       {wrongEffects, func(l *ledger) { l.effects[l.applied[0]]++ }},
		"missing effect":      {wrongEffects, func(l *ledger) { clear(l.effects) }},
		"effect of poison":    {wrongEffects, func(l *ledger) { l.effects[l.poison[0].id()]++ }},
		"applied and dead":    {wronglyDead, func(l *ledger) { l.deadLetters[0] = l.healthy[0] }},
		"truncated body":      {wronglyDead, func(l *ledger) { l.deadLetters[0].Body = l.poison[0].Body[:4] }},
		"missing header":      {alteredDeadLetter, func(l *ledger) { delete(l.deadLetters[0].Headers, "trace-id") }},
		"missing code":        {alteredDeadLetter, func(l *ledger) { delete(l.deadLetters[0].Headers, adapter.CodeHeader) }},
		"missing group":       {alteredDeadLetter, func(l *ledger) { l.deadLetters[0].Group = "" }},
		"missing labels":      {alteredDeadLetter, func(l *ledger) { l.deadLetters[0] = l.poison[0] }},
		"uncertain record":    {leftUncertain, func(l *ledger) { l.uncertain = []string{"1"} }},
	} {
		t.Run(name, func(t *testing.T) {
			l := balancedLedger()
			test.change(l)
			require.Equal(t, []violation{test.want}, slices.Collect(maps.Keys(l.audit())))
		})
	}
}
