package main

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/kvonce/kvonce/internal/server/service"
)

// readyPollInterval is how often notifySystemd checks whether the node has become ready.
const readyPollInterval = 100 * time.Millisecond

// notifySystemd reports readiness to systemd, if systemd started the process.
func notifySystemd(ctx context.Context, s *service.Service) {
	if sent, err := daemon.SdNotify(false, "STATUS=waiting for the cluster"); !sent || err != nil {
		return
	}
	tick := time.NewTicker(readyPollInterval)
	defer tick.Stop()
	for !service.Ready(s.Checks()) {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
	// Ignore the error, because the first notification has shown that systemd is reachable.
	_, _ = daemon.SdNotify(false, daemon.SdNotifyReady+"\nSTATUS=serving")
}
