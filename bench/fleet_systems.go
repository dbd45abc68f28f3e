package main

import (
	"context"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"

	"github.com/kvonce/kvonce/bench/internal/harness"
)

// origin is the source of a node or of a client library.
type origin string

const (
	fromTree    origin = "current"
	fromRelease origin = "release"
	fromEtcd    origin = "etcd"
)

// fleetSystem is one column of the fleet command's tables.
type fleetSystem struct {
	nodes, clients origin
	proxied        bool // the clients reach only HAProxy
}

const allFleetSystems = "current,release,old-clients,haproxy,etcd"

var fleetSystems = map[string]fleetSystem{
	"current":     {nodes: fromTree, clients: fromTree},
	"release":     {nodes: fromRelease, clients: fromRelease},
	"old-clients": {nodes: fromTree, clients: fromRelease},
	"haproxy":     {nodes: fromTree, clients: fromTree, proxied: true},
	"etcd":        {nodes: fromEtcd, clients: fromEtcd},
}

func checkFleetSystem(name string) error {
	s, ok := fleetSystems[name]
	if !ok {
		return fmt.Errorf("-systems: unknown system %q; see -help", name)
	}
	if _, err := exec.LookPath("haproxy"); s.proxied && err != nil {
		return fmt.Errorf("install HAProxy, or omit it from -systems: %w", err)
	}
	return nil
}

// reference names the system whose capacity determines this system's overload.
func (s fleetSystem) reference() string {
	if s.nodes == fromEtcd {
		return "etcd"
	}
	return "release"
}

func (r fleetRun) nodeProgram(o origin) string   { return filepath.Join(r.bin, "node-"+string(o)) }
func (r fleetRun) driverProgram(o origin) string { return filepath.Join(r.bin, "clients-"+string(o)) }

// build builds only what the selected cases need.
func (r fleetRun) build(ctx context.Context) error {
	needed := map[origin]bool{}
	for _, c := range r.cases {
		for _, name := range c.systemNames() {
			s := fleetSystems[name]
			needed[s.nodes], needed[s.clients] = true, true
			if c.needsCapacity() {
				needed[fleetSystems[s.reference()].nodes] = true
			}
		}
	}
	for _, o := range slices.Sorted(maps.Keys(needed)) {
		logf("building the node and the client: %s", o)
		if err := r.buildFrom(ctx, o); err != nil {
			return err
		}
	}
	return nil
}

func (r fleetRun) buildFrom(ctx context.Context, o origin) error {
	s, bench := systems[0], "."
	switch o {
	case fromEtcd:
		s = systems[1]
	case fromRelease:
		s.module = filepath.Join(r.workspace, "source")
		bench = filepath.Join(s.module, "bench")
		if err := extractBaseline(ctx, s.module); err != nil {
			return err
		}
	}
	build := func(dir, pkg, path string) error {
		_, err := harness.GoBuild(ctx, dir, []string{"CGO_ENABLED=0"}, "-trimpath", "-buildvcs=false", "-o", path, pkg)
		return err
	}
	if err := build(s.module, s.source, r.nodeProgram(o)); err != nil {
		return err
	}
	return build(bench, "./internal/fleet/"+s.name, r.driverProgram(o))
}
