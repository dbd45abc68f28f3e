package incidentmodel

import (
	"fmt"
	"testing"
)

// One key whose old body (0) starts out rejected, and a new body (1) that is the same event. The
// operator retries and corrects blindly, as a bulk command would, redrives the new body, discards
// its letter, and stops and resolves the key. Records and redriven letters expire. Excluded:
// redriving the old body, or the new one after the old one was readmitted (a named decision that
// the events differ), and a delivery of a body that has taken effect once nothing remembers it
// (beyond the retention).
type siblingRules struct{ redriveLeavesOpen, takeoverLeavesOpen, appliedLeavesOpen, deadReopens bool }

type siblingState struct {
	started, open, retried, gone bool // gone: the old body's letter was deleted
	conflict, redriven, reserved bool // the new body's letter; reserved: admitted as the correction
	st, fp                       int8
	effects                      [2]int8
}

func (v siblingRules) next(s siblingState, emit func(string, siblingState, string)) {
	add := func(step string, t siblingState) {
		emit(step, t, when(t.effects[0]+t.effects[1] > 1, "B1 two effects"))
	}
	if !s.started {
		add("body 0 is rejected", siblingState{started: true, open: true, st: dead})
		return
	}
	none := s.effects == [2]int8{}
	if t := s; s.st != absent {
		t.st, t.fp = absent, 0
		add("the record expires", t)
	}
	if t := s; s.st != absent && s.fp == 0 {
		t.conflict = true
		add("body 1 conflicts", t)
	}
	if t := s; s.conflict && !s.redriven && !s.reserved && !s.retried && none {
		t.redriven, t.open = true, s.open && v.redriveLeavesOpen
		t.effects[1]++
		add("body 1 is redriven", t)
	}
	if t := s; s.conflict {
		t.conflict, t.redriven = false, false
		add("body 1's letter is discarded or expires", t)
	}
	if t := s; s.open && !s.redriven && (s.st == absent || s.st == dead && s.fp == 0) {
		t.open, t.retried, t.st = false, true, released
		add("body 0 is retried", t)
		t.retried, t.reserved, t.fp = false, true, 1
		add("body 1 is admitted in place of body 0", t)
	}
	for fp := range int8(2) {
		free := fp == 0 && s.retried || fp == 1 && none && (!s.conflict || s.reserved)
		if t := s; s.st == released && s.fp == fp || s.st == absent && free {
			t.st, t.fp, t.gone = completed, fp, s.gone || fp == 0
			if fp == 0 || !v.takeoverLeavesOpen {
				t.open, t.retried = false, false
			}
			t.effects[fp]++
			add(fmt.Sprint("body ", fp, " completes"), t)
		}
	}
	if t := s; s.st == absent || s.st == dead {
		if t.st, t.open = dead, s.open || v.deadReopens && !s.gone; !s.retried && !s.reserved {
			add("stop, resolve dead", t)
		}
		if t = s; none {
			t.st, t.retried, t.gone, t.open = completed, false, true, s.open && v.appliedLeavesOpen
			t.effects[0]++
			add("stop, resolve applied", t)
		}
	}
}

func TestSeveralBodies(t *testing.T) {
	run := func(name, want string, v siblingRules) { check(t, name, want, model[siblingState]{next: v.next}) }
	run("b0 a redrive, a takeover or a verdict closes the rejected letter", "", siblingRules{})
	run("b1 a retry only looks for a redriven sibling", "B1", siblingRules{redriveLeavesOpen: true})
	run("b2 another body takes the expired key and leaves the letter open", "B1", siblingRules{takeoverLeavesOpen: true})
	run("b3 resolve applied leaves the letter open", "B1", siblingRules{appliedLeavesOpen: true})
	run("b4 resolve dead makes a closed letter retryable again", "B1", siblingRules{deadReopens: true})
}
