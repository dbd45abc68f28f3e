//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/jepsen/cluster"
	"github.com/kvonce/kvonce/jepsen/history"
	"github.com/kvonce/kvonce/jepsen/scenario"
)

// soak runs rounds until --duration has elapsed; the last round may end later. Each kind of round
// uses consecutive seeds, so that all its variants are covered in the fewest rounds.
func soak(ctx context.Context, o *options, _ []string) (history.Result, error) {
	unknown := func(kind string) bool { return o.soakRound(kind, o.seed) == nil }
	if len(o.kinds) == 0 || slices.ContainsFunc(o.kinds, unknown) {
		return "", fmt.Errorf("invalid --kinds %q: use sequences, accidents, swarm, backup or retention", o.kinds)
	}
	r, err := o.runner(ctx)
	if err != nil {
		return "", err
	}
	began, rounds, result := time.Now(), map[string]uint64{}, history.Pass
	for i := 0; time.Since(began) < o.duration && err == nil && (result != history.Fail || o.keepGoing); i++ {
		kind := o.kinds[i%len(o.kinds)]
		seed := o.seed + rounds[kind]
		rounds[kind]++
		s := o.soakRound(kind, seed)
		fmt.Printf("seed %d: %s\n", seed, s.About)
		result, err = r.round(func() (history.Result, error) { return r.runOne(ctx, s, seed) })
		if result == history.Fail {
			fmt.Printf("violation in round %d, after %v\n", i+1, time.Since(began).Round(time.Second))
		}
	}
	r.printTotals()
	return r.worst(), errors.Join(err, r.finish())
}

// soakRound returns the scenario for a round of the given kind, or nil if the kind is unknown.
func (o *options) soakRound(kind string, seed uint64) *scenario.Scenario {
	switch kind {
	case "swarm":
		return scenario.Swarm(o.round, o.nodes, backendFor(seed))
	case scenario.SequencesName:
		return scenario.Sequences(o.round, o.nodes, backendFor(seed), seed)
	case scenario.AccidentsName:
		return scenario.Accidents(o.round, o.nodes)
	case scenario.BackupName:
		return scenario.Named(kind)
	case scenario.RetentionName:
		return scenario.Retention(o.duration, o.nodes)
	}
	return nil
}

// backendFor selects Loopback for every fourth seed, because only Loopback can add latency between
// nodes.
func backendFor(seed uint64) cluster.Backend {
	if seed%4 == 0 {
		return cluster.Loopback
	}
	return cluster.Auto
}
