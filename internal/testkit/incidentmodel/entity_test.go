package incidentmodel

import (
	"fmt"
	"testing"
)

// Two messages of one entity, with sequences 1 and 2. Message 0 is external; message 1 is external,
// leased or processed. Only a holder with an unexpired lease sends, unless it is paused. With
// queued set, one worker keeps message 0 behind message 1, as Run does for an order key.
type entityRules struct {
	off, unfinishedBlocks, processRuns, extendRevives bool
	paused, faults, queued, strict                    bool
}

type entityState struct {
	m [2]struct {
		st         int8
		live, sent bool
	}
	applied, downstream int8
	queue               bool
}

func (v entityRules) next(s entityState, add func(string, entityState, string)) {
	for i := range int8(2) {
		m, other, seq := s.m[i], s.m[1-i], i+1
		blocked := !v.off && other.st == inProgress && other.live || v.unfinishedBlocks && other.st != absent && other.st < completed
		superseded := s.applied > seq
		open := (m.st == absent || m.st == released || m.st == inProgress && !m.live) && !(s.queue && i == 0 && other.st < uncertain)
		name := fmt.Sprint("message ", seq)
		unsure := when(!v.faults, "O2 a message becomes uncertain without any fault")
		overlap := when(v.faults && (other.live || superseded), "O4 a lease starts during another one, or after a newer message")
		t := s
		switch {
		case open && superseded && m.st == absent:
			t.m[i].st = stale
			add(name+" is stale", t, "")
		case open && superseded:
			t.m[i].st = uncertain
			add(name+" is uncertain", t, unsure)
		case open && !blocked:
			t.m[i].st, t.m[i].live, t.m[i].sent = inProgress, true, false
			add(name+" begins", t, overlap)
		}
		if t = s; i == 1 && m.st == absent && (!blocked || v.processRuns) {
			t.m[i].st, t.applied = completed, seq
			add(name+" is processed", t, "")
		}
		if m.st != inProgress {
			continue
		}
		if t = s; !m.sent && (m.live || v.paused) {
			t.m[i].sent, t.downstream = true, seq
			add(name+" sends", t, when(s.downstream > seq && other.st == completed && (!v.faults || v.strict || !m.live),
				"O1 an old version overwrites a newer one downstream"))
		}
		if t = s; m.sent {
			if t.m[i].live = false; superseded {
				t.m[i].st = uncertain
				add(name+" completes as uncertain", t, unsure)
			} else {
				t.m[i].st, t.applied = completed, seq
				add(name+" completes", t, "")
			}
		}
		if t = s; v.faults && m.live {
			t.m[i].live = false
			add(name+" loses its lease", t, "")
			t.m[i].st, t.queue = released, v.queued && i == 0
			add(name+" is released", t, "")
		}
		if t = s; !m.live && (!blocked && !superseded || v.extendRevives) {
			t.m[i].live = true
			add(name+" extends its expired lease", t, overlap)
		}
	}
}

func TestEntityLeases(t *testing.T) {
	run := func(name, want string, v entityRules) {
		check(t, name, want, model[entityState]{v.next,
			func(s entityState) bool { return s.m[0].st >= uncertain && s.m[1].st >= uncertain }, "O3 deadlock"})
	}
	run("o0 an unexpired lease blocks the entity; no faults", "", entityRules{})
	run("o0 the same with lost leases, releases and an ordered queue", "", entityRules{faults: true, queued: true})
	run("o1 level 3: nothing blocks", "O", entityRules{off: true})
	run("o2 any unfinished record blocks", "O3", entityRules{unfinishedBlocks: true, faults: true, queued: true})
	run("o3 process is not blocked", "O2", entityRules{processRuns: true})
	run("o4 extend revives an expired lease", "O4", entityRules{extendRevives: true, faults: true})
	run("o5 limit: a paused worker sends after its lease", "O1", entityRules{paused: true, faults: true})
	run("o6 limit: the newer message sends, loses its lease, completes late", "O1", entityRules{strict: true, faults: true})
}
