//go:build linux

package fault

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Step is one entry of a schedule. It records an injected fault.
type Step struct {
	// Number is the fault's position in the scenario, starting at 1.
	Number int    `json:"number"`
	Fault  string `json:"fault"`
	// Seed determines the fault's random choices, such as which nodes it affects and which parts of
	// a file or disk.
	Seed uint64 `json:"seed,string"`
	// Nodes lists the affected nodes.
	Nodes []string `json:"nodes,omitempty"`
	// At is the start time on the run's clock. The For field is the planned duration. Both are in
	// nanoseconds.
	At  int64 `json:"at"`
	For int64 `json:"for,omitempty"`
}

// next returns the step for the next fault. The wanted result is false if the fault must be
// skipped.
func (e *Env) next(name string) (step Step, wanted bool, err error) {
	e.steps++
	// Every fault draws exactly one seed, even if it is skipped, so that later faults get the same
	// seeds in every run.
	step = Step{Number: e.steps, Fault: name, Seed: e.Random.Uint64()}
	if e.Again == nil {
		return step, true, nil
	}
	i := slices.IndexFunc(e.Again, func(s Step) bool { return s.Number == step.Number })
	if i < 0 {
		return step, false, nil
	}
	if again := e.Again[i]; again.Fault != name {
		return step, false, fmt.Errorf("step %d of the schedule is %q, but the scenario generated %q", step.Number, again.Fault, name)
	}
	step.Seed = e.Again[i].Seed
	return step, true, nil
}

// ShouldContinue reports whether a time-limited scenario should inject more faults. A replay
// ignores the deadline and continues to its last step, however long that takes.
func (e *Env) ShouldContinue(until time.Time) bool {
	if e.Again == nil {
		return time.Now().Before(until)
	}
	return slices.ContainsFunc(e.Again, func(s Step) bool { return s.Number > e.steps })
}

// seeded returns a copy of e with a new random source.
func (e *Env) seeded(seed uint64) *Env {
	own := *e
	own.Random = rand.New(rand.NewPCG(seed, 0))
	return &own
}

// recordStep passes a step to e.Schedule before the fault is injected.
func (e *Env) recordStep(step Step, d time.Duration) error {
	if e.Schedule == nil {
		return nil
	}
	step.At, step.For = e.Recorder.Now(), int64(d)
	return e.Schedule(step)
}
