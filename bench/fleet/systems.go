package fleet

import (
	"fmt"
	"os/exec"
	"slices"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/program"
)

// system is one column of the command's tables.
type system struct {
	nodes   cluster.System
	proxied bool // the clients reach only HAProxy
}

const allSystems = "kvonce,haproxy,etcd"

var systems = map[string]system{
	"kvonce":  {nodes: cluster.Kvonce},
	"haproxy": {nodes: cluster.Kvonce, proxied: true},
	"etcd":    {nodes: cluster.Etcd},
}

func checkSystem(name string) error {
	s, ok := systems[name]
	if !ok {
		return fmt.Errorf("-systems: unknown system %q; see -help", name)
	}
	if _, err := exec.LookPath("haproxy"); s.proxied && err != nil {
		return fmt.Errorf("install HAProxy, or omit it from -systems: %w", err)
	}
	return nil
}

func (s system) isEtcd() bool { return s.nodes.Name == cluster.Etcd.Name }

// driver is the program that runs many clients of the system's library.
func (s system) driver() program.Program {
	name := s.nodes.Name
	return program.Program{Name: "clients-" + name, Module: program.BenchModule, Package: "./fleet/clients/" + name}
}

// programsOf returns the programs that some cases need, each once.
func programsOf(cases []fleetCase) (needed []program.Program) {
	for _, c := range cases {
		for _, name := range c.systemNames() {
			s := systems[name]
			if !slices.Contains(needed, s.nodes.Server) {
				needed = append(needed, s.nodes.Server, s.driver())
			}
		}
	}
	return needed
}
