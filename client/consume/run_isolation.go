package consume

import (
	"context"
	"fmt"
	"time"

	weighted "golang.org/x/sync/semaphore"
)

// A crash does not show which of the messages in flight caused it. The store therefore counts each
// message's lost attempts. A message that was in flight during two crashes is a suspect and runs
// alone, and only a crash while it runs alone counts against it.

const (
	// isolationPatience is how long a suspect waits for the running handlers. After that it runs
	// next to them, so that a handler that hangs does not stop the worker.
	isolationPatience = time.Minute
	// Each further crash doubles the patience, so a suspect is isolated even among slow handlers.
	maxPatienceDoublings = 8
	// aloneFactor times the patience is how long a suspect's own handler may hold up the others.
	aloneFactor = 5
	// clearedTolerance is how many further lost attempts disprove that a handler which returned an
	// error is harmless.
	clearedTolerance = 2
)

// processSuspectTurn lets only one suspect run at a time in the whole process. Otherwise the crash
// that one consumer's message causes could count against another consumer's message.
var processSuspectTurn = make(semaphore, 1)

// suspicion is a delivery's progress through crash isolation.
type suspicion struct {
	// patience is set if the next attempt must run alone.
	patience time.Duration
	// hasTurn and alone describe the current attempt. hasTurn without alone means that the patience
	// ran out.
	hasTurn, alone bool
	// sharing gives the other handlers their slots back if the attempt takes too long.
	sharing *time.Timer
	// cleared reports that the handler has returned an error, so its retries need no isolation.
	cleared bool
}

func (s *supervisor) Alone() bool { return s.suspicion.alone }

func (s *supervisor) Admit(h History) error {
	r := s.runner
	// If only redeliveries are tracked, the first crash left no record.
	suspectAt := uint64(1)
	if r.store.TracksAll {
		suspectAt = 2
	}
	switch limit := uint64(r.config.maxCrashes); {
	case limit == 0:
	case h.Crashes >= limit:
		err := fmt.Errorf("%w %d times while no other handler was running", ErrCrashesExhausted, h.Crashes)
		r.log.Unthrottled.Error("setting aside a message that crashes its worker", s.Message.logArgs("err", err)...)
		return err
	case s.suspicion.alone:
		// This warning is never throttled: after a crash, it is the line that names the cause.
		r.log.Unthrottled.Warn("running a message alone, because it was in flight when a worker crashed",
			s.Message.logArgs("crashes_while_alone", h.Crashes)...)
	case h.Lost < suspectAt, s.suspicion.hasTurn, s.suspicion.cleared && h.Lost < suspectAt+clearedTolerance:
	default:
		s.suspicion.patience = isolationPatience << min(h.Lost-suspectAt, maxPatienceDoublings)
		return ErrNotAlone
	}
	return nil
}

// handlerSlots limits the number of attempts that run at once. A suspect takes all slots.
type handlerSlots struct {
	slots *weighted.Weighted // first come, first served, so no handler overtakes a suspect
	size  int64
	// suspectTurn lets only one of this consumer's suspects wait for processSuspectTurn, so that the
	// consumers alternate. It also keeps a single consumer from ever blocking on that global channel,
	// which would stop the clock of testing/synctest.
	suspectTurn semaphore
	// waitingSince is when the suspects' first unsuccessful wait began, or zero. They share it, so
	// that a handler that hangs delays the worker once and not for each of them. suspectTurn guards
	// it.
	waitingSince time.Time
}

func newHandlerSlots(concurrency int) *handlerSlots {
	size := int64(concurrency)
	return &handlerSlots{slots: weighted.NewWeighted(size), size: size, suspectTurn: make(semaphore, 1)}
}

// acquire takes the slots for the next attempt of s, unless s is interrupted.
func (h *handlerSlots) acquire(s *supervisor) bool {
	if s.suspicion.patience == 0 && h.slots.TryAcquire(1) {
		return true
	}
	ctx, cancel := context.WithCancel(s.runner.active)
	defer cancel()
	defer context.AfterFunc(s.Ownership, cancel)()
	if s.suspicion.patience == 0 {
		return h.slots.Acquire(ctx, 1) == nil
	}
	return h.acquireForSuspect(ctx, s)
}

func (h *handlerSlots) acquireForSuspect(ctx context.Context, s *supervisor) bool {
	if !h.takeTurn(s) {
		return false
	}
	if h.waitingSince.IsZero() {
		h.waitingSince = time.Now()
	}
	patient, cancel := context.WithDeadline(ctx, h.waitingSince.Add(s.suspicion.patience))
	defer cancel()
	alone := h.slots.TryAcquire(h.size) || h.slots.Acquire(patient, h.size) == nil
	if alone || ctx.Err() != nil {
		h.waitingSince = time.Time{}
	}
	switch {
	case alone:
		h.shareAfter(s, aloneFactor*s.suspicion.patience)
	case h.slots.Acquire(ctx, 1) != nil:
		h.endTurn()
		return false
	default:
		s.runner.log.Warn("other handlers did not finish in time; a suspect message runs next to them",
			s.Message.logArgs("waited", s.suspicion.patience)...)
	}
	s.suspicion.patience, s.suspicion.hasTurn, s.suspicion.alone = 0, true, alone
	return true
}

// takeTurn waits until no other suspect in the process is running, unless s is interrupted.
func (h *handlerSlots) takeTurn(s *supervisor) bool {
	if !s.runner.acquire(s.pendingMessage, h.suspectTurn) {
		return false
	}
	if !s.runner.acquire(s.pendingMessage, processSuspectTurn) {
		h.suspectTurn.release()
		return false
	}
	return true
}

func (h *handlerSlots) endTurn() {
	processSuspectTurn.release()
	h.suspectTurn.release()
}

// shareAfter keeps a suspect that hangs from stopping the worker. The suspect keeps its turn, so no
// other suspect can cause a crash that would count against it.
func (h *handlerSlots) shareAfter(s *supervisor, d time.Duration) {
	args := s.Message.logArgs("running_for", d)
	s.suspicion.sharing = time.AfterFunc(d, func() {
		s.runner.log.Unthrottled.Warn("a message that runs alone has not finished; resuming the other messages", args...)
		h.slots.Release(h.size - 1)
	})
}

func (h *handlerSlots) release(s *supervisor) {
	if s.suspicion.alone && s.suspicion.sharing.Stop() {
		h.slots.Release(h.size)
	} else {
		h.slots.Release(1)
	}
	if s.suspicion.hasTurn {
		h.endTurn()
	}
	s.suspicion.hasTurn, s.suspicion.alone = false, false
}

// close waits for the running attempts, and allows no further ones.
func (h *handlerSlots) close() { _ = h.slots.Acquire(context.Background(), h.size) }
