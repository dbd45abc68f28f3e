package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// relayOffset is the distance from a server's port to the relay's port that leads to it.
const relayOffset = 100

// withPeersAt makes the nodes reach each other through the ports from first. They still listen on
// their own ports, and clients still connect to those.
func (s system) withPeersAt(first int) system {
	const peerService = 1
	flags := s.flags
	s.flags = func(node int, dir string, port func(node, service int) string, e *encryption) []string {
		list := flags(node, dir, port, e)
		for i := range list {
			for peer := range nodes {
				if !strings.HasPrefix(list[i], "--listen-") {
					list[i] = strings.ReplaceAll(list[i], port(peer, peerService), portsFrom(first)(peer, peerService))
				}
			}
		}
		return list
	}
	return s
}

// compareDelayed sends every system's replication through the same relay.
func (d dedupRun) compareDelayed(ctx context.Context) (err error) {
	relay, err := d.startRelay(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, relay.kill()) }()
	echoes, err := pingThroughRelay(ctx, d.deployment.firstPort)
	if err != nil {
		return fmt.Errorf("relay: %w", err)
	}
	fmt.Printf("\nWith %v added between replicas; an idle round trip takes %.2f ms (p99 %.2f ms):\n\n",
		d.roundTrip, milliseconds(echoes.percentile(0.5)), milliseconds(echoes.percentile(0.99)))
	d.deployment.peerOffset = relayOffset
	results := d.newResults()
	err = d.alternate(ctx, results, func(r *dedupResult, m *messages, _ *servers) error {
		before := writtenBytes(relay.cmd.Process.Pid)
		if err := r.measure(ctx, d.duration, m.run); err != nil {
			return err
		}
		relayed := (writtenBytes(relay.cmd.Process.Pid) - before) / float64(m.sent.Load())
		logf("  %.0f bytes per message passed the relay", relayed)
		if relayed < (nodes-1)*valueBytes {
			return errors.New("replication bypasses the relay")
		}
		return m.redeliverOld(ctx, lateRedeliveries/10)
	})
	if err != nil {
		return err
	}
	return writeDedup(os.Stdout, results)
}

func (d dedupRun) startRelay(ctx context.Context) (*node, error) {
	path := filepath.Join(d.workspace, "relay")
	if _, err := harness.GoBuild(ctx, ".", nil, "-o", path, "./internal/relay"); err != nil {
		return nil, err
	}
	args := []string{"-delay", (d.roundTrip / 2).String()}
	for i := range portsPerCluster {
		port := d.deployment.firstPort + i
		args = append(args, freeport.Address(port+relayOffset)+"="+freeport.Address(port))
	}
	return startNode(path, args, path+".log")
}

// pingThroughRelay measures round trips to an echo server on a port that is still free.
func pingThroughRelay(ctx context.Context, port int) (outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, stallTimeout)
	defer cancel()
	listener, err := net.Listen("tcp", freeport.Address(port))
	if err != nil {
		return outcome{}, err
	}
	defer listener.Close()
	go func() {
		if c, err := listener.Accept(); err == nil {
			defer c.Close()
			_, _ = io.Copy(c, c) // If the echo fails, so does the ping.
		}
	}()
	var c net.Conn
	if err := retry(ctx, 0, func(context.Context, int64) (err error) {
		c, err = net.Dial("tcp", freeport.Address(port+relayOffset))
		return err
	}); err != nil {
		return outcome{}, err
	}
	defer c.Close()
	return load{inFlight: 1, duration: time.Second / 2}.run(ctx, func(context.Context, int64) (err error) {
		var b [1]byte
		if _, err = c.Write(b[:]); err == nil {
			_, err = c.Read(b[:])
		}
		return err
	})
}
