package dedup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"path/filepath"
	"time"

	"github.com/kvonce/kvonce/bench/internal/cluster"
	"github.com/kvonce/kvonce/bench/internal/harness"
	"github.com/kvonce/kvonce/bench/internal/program"
	"github.com/kvonce/kvonce/internal/testkit/freeport"
)

// relayOffset is the distance from a server's port to the relay's port that leads to it.
const relayOffset = 100

// compareDelayed sends every system's replication through the same relay.
func (b *benchmark) compareDelayed(ctx context.Context) (err error) {
	relay, err := b.startRelay(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, relay.Kill()) }()
	echoes, err := pingThroughRelay(ctx, b.FirstPort)
	if err != nil {
		return fmt.Errorf("relay: %w", err)
	}
	results := b.newResults()
	err = b.alternate(ctx, deployment{peerOffset: relayOffset}, results, func(r *result, m *messages, _ *servers) error {
		before := relay.WrittenBytes()
		if err := r.measure(ctx, b.duration, m.run); err != nil {
			return err
		}
		relayed := (relay.WrittenBytes() - before) / float64(m.sent.Load())
		log.Printf("  %.0f bytes per message passed the relay", relayed)
		if relayed < (cluster.Replicas-1)*cluster.ValueBytes {
			return errors.New("replication bypasses the relay")
		}
		return m.redeliverOld(ctx, lateRedeliveries/10)
	})
	if err != nil {
		return err
	}
	median, tail := echoes.Latencies.Percentile(0.5), echoes.Latencies.Percentile(0.99)
	caption := fmt.Sprintf("With %v added between replicas; an idle round trip takes %.2f ms (p99 %.2f ms):",
		b.roundTrip, harness.Milliseconds(median), harness.Milliseconds(tail))
	messageTable(results).Print(caption)
	return nil
}

func (b *benchmark) startRelay(ctx context.Context) (*cluster.Process, error) {
	relay := program.Program{Name: "relay", Module: program.BenchModule, Package: "./dedup/relay"}
	if err := b.Build(ctx, relay); err != nil {
		return nil, err
	}
	args := []string{"-delay", (b.roundTrip / 2).String()}
	for i := range cluster.Ports {
		port := b.FirstPort + i
		args = append(args, freeport.Address(port+relayOffset)+"="+freeport.Address(port))
	}
	return cluster.StartServer(relay.Path(b.Bin), args, nil, filepath.Join(b.Dir, "relay.log"))
}

// pingThroughRelay measures round trips to an echo server on a port that is still free.
func pingThroughRelay(ctx context.Context, port int) (harness.Outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, harness.StallTimeout)
	defer cancel()
	listener, err := net.Listen("tcp", freeport.Address(port))
	if err != nil {
		return harness.Outcome{}, err
	}
	defer listener.Close()
	go func() {
		if c, err := listener.Accept(); err == nil {
			defer c.Close()
			_, _ = io.Copy(c, c) // If the echo fails, so does the ping.
		}
	}()
	var c net.Conn
	if err := harness.Retry(ctx, func(context.Context) (err error) {
		c, err = net.Dial("tcp", freeport.Address(port+relayOffset))
		return err
	}); err != nil {
		return harness.Outcome{}, err
	}
	defer c.Close()
	pings := harness.Load{InFlight: 1, Duration: time.Second / 2}
	return pings.RunRetrying(ctx, func(context.Context, int64) (err error) {
		var b [1]byte
		if _, err = c.Write(b[:]); err == nil {
			_, err = c.Read(b[:])
		}
		return err
	})
}
