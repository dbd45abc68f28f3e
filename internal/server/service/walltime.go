package service

import (
	"slices"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// addWallTimes adds the wall times that correspond to the cluster times of messages and dead letters.
func addWallTimes(view *fsm.State, out *kvoncev1.InboxView) {
	for _, m := range slices.Concat(out.GetMessages(), out.GetStopped()) {
		m.SinceUnixMs, m.CreatedUnixMs = view.WallAt(m.GetSinceMs()), view.WallAt(m.GetCreatedMs())
		m.StoppedUnixMs = view.WallAt(m.GetStoppedMs())
	}
	for _, d := range out.GetDeadLetters() {
		d.FirstUnixMs, d.LastUnixMs = view.WallAt(d.GetFirstMs()), view.WallAt(d.GetLastMs())
	}
}
