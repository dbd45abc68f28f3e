package incidentmodel

import (
	"fmt"
	"testing"
)

// One key, two bodies (fingerprints 1 and 2), two workers that obey their leases, and an operator
// who stops, unstops and resolves truthfully. Leases are remaining ticks. The downstream system
// deduplicates, so the danger is a verdict that a worker contradicts afterwards.
type stopRules struct{ shortens, processRuns, extendRuns, oneFingerprint, resolveBinds, noFence bool }

type stopState struct {
	st, fp, lease, holder int8 // fp 0 in a finished record matches any body
	stopped               bool
	stopFP, waited        int8
	w                     [2]struct {
		lease         int8
		granted, sent bool
	}
	effect, rejected bool
}

func (v stopRules) next(s stopState, add func(string, stopState, string)) {
	const lease = 2
	for i := range int8(2) {
		for fp := int8(1); fp <= 2; fp++ {
			blocked := s.stopped && (!v.oneFingerprint || s.stopFP == fp)
			open := s.st == absent || s.fp == fp && (s.st == released || s.st == inProgress && s.lease == 0)
			started := when(s.stopped, "S1 new work starts during a stop")
			if open && !blocked {
				t := s
				t.st, t.fp, t.lease, t.holder = inProgress, fp, lease, i+1
				t.w[i].lease, t.w[i].granted, t.w[i].sent = lease, true, false
				add(fmt.Sprint("worker ", i, " begins body ", fp), t, started)
			}
			if open && (!blocked || v.processRuns) && !s.effect {
				t := s
				t.st, t.fp, t.holder, t.effect, t.stopped = completed, fp, 0, true, false
				add(fmt.Sprint("process body ", fp), t, started)
			}
			if s.st == completed && s.fp != 0 && s.fp != fp && s.stopFP == -1 {
				add(fmt.Sprint("body ", fp, " gets a conflict letter"), s, "S4 a message resolved as applied becomes redrivable")
			}
		}
		w, holds := s.w[i], s.holder == i+1
		if !w.granted {
			continue
		}
		if w.lease > 0 {
			t := s
			t.w[i].sent, t.effect = true, true
			add(fmt.Sprint("worker ", i, " sends"), t, when(s.rejected, "S2 an effect follows the verdict dead"))
		}
		if holds && s.st == inProgress && (!s.stopped || v.extendRuns) {
			t := s
			t.lease, t.w[i].lease = lease, lease
			add(fmt.Sprint("worker ", i, " extends"), t, "")
		}
		t := s
		t.w[i].granted, t.w[i].lease, t.w[i].sent = false, 0, false
		if holds && s.st == inProgress {
			u := t
			u.st, u.holder = released, 0
			add(fmt.Sprint("worker ", i, " releases"), u, "")
		}
		if holds && (s.st == inProgress || v.noFence) {
			t.st, t.holder, t.effect, t.stopped, t.waited = completed, 0, true, false, 0
			add(fmt.Sprint("worker ", i, " completes"), t, when(s.rejected, "S2 an effect follows the verdict dead"))
		}
	}
	t := s
	t.lease, t.w[0].lease, t.w[1].lease = max(s.lease-1, 0), max(s.w[0].lease-1, 0), max(s.w[1].lease-1, 0)
	if s.stopped {
		t.waited = min(t.waited+1, lease)
	}
	add("tick", t, when(t.stopped && t.waited == lease && t.lease > 0, "S3 one lease after the stop, resolve is still refused"))
	v.operator(s, add)
}

func (v stopRules) operator(s stopState, add func(string, stopState, string)) {
	t := s
	t.stopped, t.waited = !s.stopped, 0
	if !s.stopped {
		if t.stopFP = max(s.fp, 1); v.shortens {
			t.lease = 0
		}
		if s.st < completed {
			add("stop", t, "")
		}
		return
	}
	add("unstop", t, "")
	if s.lease > 0 {
		return
	}
	if !v.noFence {
		t.holder = 0
	}
	u := t
	if u.st = completed; s.st == absent {
		if u.stopFP = -1; v.resolveBinds {
			u.fp = 3 // the empty fingerprint, compared like any other
		}
	}
	u.effect = true // it happened, or the operator did it by hand
	add("resolve applied", u, "")
	if !s.effect {
		if u = t; s.st != absent {
			u.st = released
		}
		add("resolve not applied", u, "")
		t.st, t.rejected = dead, true
		add("resolve dead", t, "")
	}
}

func TestStops(t *testing.T) {
	run := func(name, want string, v stopRules) { check(t, name, want, model[stopState]{next: v.next}) }
	run("s0 stop blocks begin, process and extend for any body; lease kept", "", stopRules{})
	run("s1 stop shortens the lease", "S2", stopRules{shortens: true})
	run("s2 stop does not block process", "S1", stopRules{processRuns: true})
	run("s3 stop does not block extend", "S3", stopRules{extendRuns: true})
	run("s4 stop matches one fingerprint", "S1", stopRules{oneFingerprint: true})
	run("s5 resolve without a record stores the empty fingerprint", "S4", stopRules{resolveBinds: true})
	run("s6 resolve does not fence the last holder", "S2", stopRules{noFence: true})
}
