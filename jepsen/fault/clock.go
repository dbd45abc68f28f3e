//go:build linux

package fault

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
)

// Shift describes a clock error: a constant offset, plus a drift of Gain per second.
type Shift struct{ Offset, Gain time.Duration }

func (s Shift) String() string { return s.Offset.String() + " " + s.Gain.String() }

// Explains reports whether s is consistent with a measured clock offset in the range [least, most].
// The elapsed argument is the time since s was applied.
func (s Shift) Explains(least, most, elapsed time.Duration) bool {
	accurate := least <= 0 && most >= 0
	if s == (Shift{}) {
		return accurate
	}
	gained := s.Offset + time.Duration(elapsed.Seconds()*float64(s.Gain))
	return !accurate && least <= max(s.Offset, gained) && most >= min(s.Offset, gained)
}

// clockFault returns a fault that skews clocks. The shifts are assigned to the nodes round-robin,
// and each node reads its shift from a file.
func clockFault(name string, who chooser, shifts []Shift) Fault {
	var began time.Time
	return Fault{
		Name: name, Choose: who,
		Inject: func(_ context.Context, _ *Env, nodes []*cluster.Node) error {
			began = time.Now()
			return writeShifts(nodes, shifts)
		},
		Confirm: func(ctx context.Context, _ *Env, nodes []*cluster.Node) error {
			for i, n := range nodes {
				least, most, err := clockOffset(ctx, n)
				if err != nil {
					return err
				}
				if s := shifts[i%len(shifts)]; !s.Explains(least, most, time.Since(began)) {
					return fmt.Errorf("the clock offset of %s is between %v and %v, expected %v", n.ID(), least, most, s)
				}
			}
			return nil
		},
		Heal: func(_ context.Context, _ *Env, nodes []*cluster.Node) error { return writeShifts(nodes, []Shift{{}}) },
	}
}

func writeShifts(nodes []*cluster.Node, shifts []Shift) error {
	for i, n := range nodes {
		if err := os.WriteFile(n.ClockFile(), []byte(shifts[i%len(shifts)].String()), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// clockOffset measures how far a node's clock is ahead of the local clock. Request latency makes
// the measurement inexact, so the result is a lower and an upper bound.
func clockOffset(ctx context.Context, n *cluster.Node) (least, most time.Duration, err error) {
	sent := time.Now()
	s, err := n.Details(ctx)
	wall := time.UnixMilli(s.GetWallMs())
	return time.Until(wall), wall.Sub(sent) + time.Millisecond, err
}

// Clock offsets the clocks of the chosen nodes. The offsets are assigned round-robin.
func Clock(who chooser, offsets ...time.Duration) Fault {
	var shifts []Shift
	for _, d := range offsets {
		shifts = append(shifts, Shift{Offset: d})
	}
	return clockFault("clock", who, shifts)
}

// toleratedGain is the drift per second up to which a holder gives up its lock before it expires.
const toleratedGain = 100 * time.Millisecond

// Drift makes the clocks of the chosen nodes run fast. Each gain is the extra time that a clock
// advances per second, so a negative gain slows the clock down. The gains are assigned round-robin.
func Drift(who chooser, gains ...time.Duration) Fault {
	var shifts []Shift
	for _, d := range gains {
		shifts = append(shifts, Shift{Gain: d})
	}
	if slices.Max(gains) > toleratedGain {
		return clockFault(history.ExcessiveDrift, who, shifts)
	}
	return clockFault("drift", who, shifts)
}
