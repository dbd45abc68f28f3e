package incidentmodel

import (
	"fmt"
	"testing"
)

// One worker process and two external messages. Message 0 kills the process whenever its handler
// runs to the end; message 1 is healthy. Up to 2 random kills hit the process as well.
type crashRules struct{ countShared, releaseResets, sentIsDead bool }

type crashState struct {
	m [2]struct {
		st, lost, crashes      int8
		alone, maybeSent, sent bool
		running                bool
	}
	kills int8
}

func (v crashRules) next(s crashState, add func(string, crashState, string)) {
	die := func(t crashState) crashState { t.m[0].running, t.m[1].running = false, false; return t }
	for i := range 2 {
		m, other := s.m[i], s.m[1-i]
		if m.running {
			t := s
			t.m[i].sent = true
			add(fmt.Sprint("message ", i, " sends"), t, "")
			if t = s; i == 0 {
				add("message 0 kills the process", die(t), "")
			} else {
				t.m[i].st, t.m[i].running, t.m[i].lost, t.m[i].crashes = completed, false, 0, 0
				add("message 1 completes", t, "")
			}
			continue
		}
		if m.st > released || other.running && other.alone {
			continue
		}
		for _, alone := range []bool{false, true} {
			if alone && (m.lost == 0 && m.st != released || other.running) || !alone && m.lost > 0 && m.st == released {
				continue
			}
			t := s
			r := &t.m[i]
			if r.st == inProgress { // takeover of an expired, unreleased grant
				r.lost, r.maybeSent = min(r.lost+1, 2), true
				if r.alone || v.countShared {
					r.crashes++
				}
			}
			r.st, r.alone = inProgress, alone
			step, bad := fmt.Sprintf("begin %d (alone %v): crashes %d, ", i, alone, r.crashes), ""
			switch {
			case r.crashes >= 3:
				if r.st = dead; r.maybeSent && !v.sentIsDead {
					r.st = uncertain
				}
				step += "gives up"
				if bad = when(i == 1, "C1 a healthy message is set aside"); r.st == dead && r.sent {
					bad = "C2 work that was sent is dead, so a retry repeats it"
				}
			case r.lost > 0 && !alone:
				if r.st, r.alone = released, false; v.releaseResets {
					r.lost, r.crashes = 0, 0
				}
				step += "released to run alone"
			default:
				r.running = true
				step += "runs"
			}
			add(step, t, bad)
		}
	}
	if s.kills < 2 {
		t := die(s)
		t.kills++
		add("random kill", t, "")
	}
}

func TestCrashCounts(t *testing.T) {
	run := func(name, want string, v crashRules) {
		check(t, name, want, model[crashState]{v.next,
			func(s crashState) bool { return s.m[0].st > released && s.m[1].st == completed }, "C3 the crash loop never ends"})
	}
	run("c0 crashes count only alone; release keeps counts; sent: uncertain", "", crashRules{})
	run("c1 every lost grant counts as a crash", "C1", crashRules{countShared: true})
	run("c2 possibly sent work is declared dead", "C2", crashRules{sentIsDead: true})
	run("c3 a release resets the counts", "C3", crashRules{releaseResets: true})
}
