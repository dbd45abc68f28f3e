package incidentmodel

import (
	"fmt"
	"testing"
)

// One key with an old body (0) and a corrected one (1). The old body starts out rejected. Bodies
// are redelivered at any time; records expire, letters do not. Once the operator has declared the
// two bodies to be one payment, they must take effect at most once together, under any key. A body
// that arrives again after its own completed record has expired is beyond the retention, and is
// excluded.
type correctRules struct{ oldRetryable, oldRedrivable, newRedrivable, ignoresRedrive, conflictResets bool }

type letter struct{ exists, rejected, retried, redriven, replaced bool }

type correctState struct {
	started, corrected bool
	st, fp             int8
	l                  [2]letter
	effects            [2]int8
}

func (v correctRules) next(s correctState, emit func(string, correctState, string)) {
	add := func(step string, t correctState) {
		emit(step, t, when(t.effects[0] > 1 || t.effects[1] > 1 || t.corrected && t.effects[0]+t.effects[1] > 1, "R1 two effects"))
	}
	if !s.started {
		add("body 0 is rejected", correctState{started: true, st: dead, l: [2]letter{{exists: true, rejected: true}}})
		return
	}
	if t := s; s.st != absent {
		t.st, t.fp = absent, 0
		add("the record expires", t)
	}
	for fp := range int8(2) {
		l, name := s.l[fp], fmt.Sprint("body ", fp)
		t := s
		switch {
		case s.st != absent && s.fp != fp:
			if !l.replaced || v.conflictResets {
				t.l[fp] = letter{exists: true, redriven: l.redriven && !l.rejected}
			}
			if s.effects[fp] == 0 || l.exists && !l.rejected {
				add(name+" conflicts", t)
			}
		case s.st == released || s.st == absent && (l.retried || !l.exists && s.corrected && s.effects[fp] == 0):
			t.st, t.fp, t.l[fp] = completed, fp, letter{}
			t.effects[fp]++
			add(name+" completes", t)
			t = s
			t.st, t.fp, t.l[fp] = dead, fp, letter{exists: true, rejected: true}
			add(name+" is rejected", t)
		}
		if t = s; l.exists && !l.redriven && (!l.retried || v.newRedrivable && !l.rejected) && (!l.replaced || v.oldRedrivable) {
			t.l[fp].redriven = true
			t.effects[fp]++
			add(name+" is redriven", t)
		}
		free := l.rejected && !l.redriven && (s.st == absent || s.fp == fp && (s.st == dead || s.st == released))
		if t = s; free && (!l.replaced || v.oldRetryable) {
			t.st, t.fp, t.l[fp].retried = released, fp, true
			add(name+" is retried", t)
		}
		n := s.l[1]
		if t = s; fp == 0 && free && !l.replaced && !n.rejected && (!n.redriven || v.ignoresRedrive) {
			t.st, t.fp, t.corrected = released, 1, true
			t.l[0].replaced, t.l[0].retried, t.l[1].retried = true, false, n.exists
			add("body 1 is admitted in place of body 0", t)
		}
	}
}

func TestCorrectedRetries(t *testing.T) {
	run := func(name, want string, v correctRules) { check(t, name, want, model[correctState]{next: v.next}) }
	run("r0 the old letter is replaced, the new one is marked as retried", "", correctRules{})
	run("r1 the old letter stays retryable", "R1", correctRules{oldRetryable: true})
	run("r2 the old letter stays redrivable", "R1", correctRules{oldRedrivable: true})
	run("r3 the corrected body's conflict letter stays redrivable", "R1", correctRules{newRedrivable: true})
	run("r4 a corrected body that was redriven is admitted", "R1", correctRules{ignoresRedrive: true})
	run("r5 a redelivery turns the old letter into a plain conflict", "R1", correctRules{conflictResets: true})
}
