package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/kvonce/kvonce/internal/backup/history"
	"github.com/kvonce/kvonce/internal/backup/mountpoint"
	"github.com/kvonce/kvonce/internal/backup/objectstore"
	"github.com/kvonce/kvonce/internal/backup/shipping"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/sys/faultpoint"
)

// These files are in the data directory.
const (
	// expectedBackupFile records that the cluster has had a continuous backup.
	expectedBackupFile = "backup-expected.json"
	// backupHomeFile reveals a copy of the data directory; see shipping.Home.
	backupHomeFile = "backup-home"
	// These record the mount points of --backup-to and --backup-dir; see mountpoint.Guard.
	backupToVolumeFile  = "backup-to-volume.json"
	backupDirVolumeFile = "backup-dir-volume.json"
)

// ContinuousBackup configures the shipping of bases and the log.
type ContinuousBackup struct {
	Location   string        // see objectstore.Open; empty disables the continuous backup
	Recipients []string      // age public keys; none disables encryption
	Retention  time.Duration // at least 1 s
	TurnedOff  bool          // the location was set to nothing, rather than omitted
}

// Validate checks the settings without contacting the store.
func (c *ContinuousBackup) Validate() error {
	_, err := c.parse()
	return err
}

// directory returns the location's path, or "" if it is not a directory.
func (c *ContinuousBackup) directory() string {
	if store, err := objectstore.Open(c.Location); err == nil && !objectstore.IsURL(store.String()) {
		return store.String()
	}
	return ""
}

func (c *ContinuousBackup) parse() (out shipping.Config, err error) {
	// The recipients are saved even without a location, so a private key must always be rejected.
	if out.Recipients, err = history.ParseRecipients(c.Recipients); err != nil {
		return out, fmt.Errorf("--backup-recipient: %w", err)
	}
	if c.Location == "" {
		return out, nil
	}
	if out.Store, err = objectstore.Open(c.Location); err != nil {
		return out, fmt.Errorf("--backup-to: %w", err)
	}
	if out.Retention = c.Retention; c.Retention < time.Second {
		return out, errors.New("--backup-retention must be at least 1s")
	}
	return out, nil
}

// prepareShipper creates the shipper, if the node has a continuous backup.
func (n *Node) prepareShipper() error {
	c := &n.config
	config, err := c.ContinuousBackup.parse()
	if err != nil || config.Store == nil {
		return err
	}
	if len(config.Recipients) > 0 && c.Backups.Dir != "" {
		n.log.Warn("--backup-recipient encrypts only the continuous backup; the files in --backup-dir are not encrypted")
	}
	config.Node, config.Version, config.Now, config.Log = c.ID, c.Version, faultpoint.Clock(), n.log
	config.Home = shipping.OpenHome(filepath.Join(c.DataDir, backupHomeFile), c.AdvertiseRaft)
	objectstore.GuardDirectory(config.Store, c.storeVolume().Check)
	n.shipper = shipping.New(config)
	n.continuousBackup = n.shipper.Status
	return nil
}

func (c *Config) storeVolume() *mountpoint.Guard {
	return &mountpoint.Guard{Dir: c.ContinuousBackup.directory(), Record: filepath.Join(c.DataDir, backupToVolumeFile)}
}

// UnmountedVolumes returns an error for each backup directory that has lost its volume. The node
// runs without those backups.
func (n *Node) UnmountedVolumes() (list []error) {
	for _, g := range []*mountpoint.Guard{n.config.storeVolume(), &n.backupVolume} {
		if g.Dir == "" {
			continue
		}
		if err := g.Inspect(); err != nil {
			list = append(list, err)
		}
	}
	return list
}

// startShipping runs the continuous backup until ctx is cancelled. The wait function returns once
// the end of the log is shipped, or that has timed out.
func (r *running) startShipping(ctx context.Context, k *replica.Replica) (wait func()) {
	members := shipping.NewMembers(r.config.ID, k, r.peers.Remotes.PeerStatus)
	agreement := &shipping.Agreement{Members: members, Own: r.backupStatus, TurnedOff: r.config.ContinuousBackup.TurnedOff,
		File: filepath.Join(r.config.DataDir, expectedBackupFile), Log: r.log}
	r.backupWatch.agreement.Store(agreement)
	var wg sync.WaitGroup
	wg.Go(func() { agreement.Run(ctx) })
	if r.shipper != nil {
		wg.Go(func() { r.shipper.Run(ctx, k, members) })
	}
	return wg.Wait
}
