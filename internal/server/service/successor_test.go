package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func reportUnready(s *kvoncev1.StatusResponse) { s.Ready = false }
func reportBehind(s *kvoncev1.StatusResponse)  { s.AppliedIndex = 1 }
func reportFullDisk(s *kvoncev1.StatusResponse) {
	s.Warnings = []*kvoncev1.Warning{{Name: "disk_full"}}
}
func reportLostFiles(s *kvoncev1.StatusResponse) {
	s.Warnings = []*kvoncev1.Warning{{Name: "files_lost"}}
}

func TestHandOverChoosesTheFitterVoter(t *testing.T) {
	unchanged := func(*kvoncev1.StatusResponse) {}
	for name, reports := range map[string]struct {
		worse, better func(*kvoncev1.StatusResponse)
	}{
		"unready":     {reportUnready, unchanged},
		"behind":      {reportBehind, unchanged},
		"full disk":   {reportFullDisk, unchanged},
		"lost files":  {reportLostFiles, unchanged},
		"none is fit": {reportBehind, reportUnready},
	} {
		t.Run(name, func(t *testing.T) {
			withDisks(t, 3, func(t *testing.T, c *Cluster, d *disks) {
				for i := range 8 { // The voter that responded last varies.
					l := c.Leader()
					worse, better := c.Others(l)[i%2], c.Others(l)[1-i%2]
					d.nodes[worse.ID].distort.Store(&reports.worse)
					d.nodes[better.ID].distort.Store(&reports.better)
					time.Sleep(2500 * time.Millisecond)
					require.NoError(t, l.HandOver(t.Context()))
					require.Equal(t, better.ID, c.Leader().ID)
				}
			})
		})
	}
}

func TestHandOverSkipsAFitVoterThatHasJustFailed(t *testing.T) {
	withDisks(t, 5, func(t *testing.T, c *Cluster, d *disks) {
		l := c.Leader()
		unready := reportUnready
		for _, m := range c.Others(l)[1:] {
			d.nodes[m.ID].distort.Store(&unready)
		}
		time.Sleep(2500 * time.Millisecond)
		c.Crash(c.Others(l)[0])
		require.NoError(t, l.HandOver(t.Context()))
	})
}
