//go:build linux

package scenario

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/jepsen/bucket"
	"github.com/kvonce/kvonce/jepsen/fault"
)

// awaitParts waits for a new base that has parts.
func (b *backupRun) awaitParts(ctx context.Context) error {
	index, err := b.awaitWrite(ctx)
	if err != nil {
		return err
	}
	return b.awaitListing(ctx, "store a base with parts", func(l *listing) bool {
		return slices.ContainsFunc(l.bases, func(base listedBase) bool { return base.Index >= index && base.Parts > 0 })
	})
}

// killDuringBase kills all nodes when one has completed a part. The slow store delays the manifest.
func (b *backupRun) killDuringBase(ctx context.Context) error {
	awaitNew := func(kind string) error {
		known := b.bucket.State().Names(kind)
		return fault.Eventually(ctx, "store a part", func(context.Context) error {
			if !slices.ContainsFunc(b.bucket.State().Names(kind), func(name string) bool { return !slices.Contains(known, name) }) {
				return errors.New("the store has no new " + kind)
			}
			return nil
		})
	}
	nodes := b.Cluster.Nodes()
	b.bucket.Set(bucket.Slow)
	err := errors.Join(awaitNew(".receipt"), b.Kill(ctx, nodes...), b.saveDisaster(ctx))
	b.bucket.Set(bucket.None)
	for _, marker := range b.bucket.State().Names("/running/") { // otherwise the other nodes wait until it expires
		b.bucket.Remove(marker)
	}
	return errors.Join(err, b.Start(ctx, nodes...), b.AwaitHealthy(ctx))
}

// storeParts finishes messages until a base has some of them in a part.
func (c *claimant) storeParts(ctx context.Context) error {
	return fault.Eventually(ctx, "store a part", func(ctx context.Context) error {
		err := withClient(ctx, c.Cluster, func(kv *client.Client) (err error) {
			for i := 0; i < 30 && err == nil; i++ {
				_, err = kv.Consumer("orders").Process(ctx, client.Message{Key: rand.Text()}, nil)
			}
			return err
		})
		if err == nil {
			err = c.admin(ctx, "backup-base")
		}
		if err == nil && len(c.site.bucket.State().Names("/parts/")) == 0 {
			return errors.New("the base has no parts")
		}
		return err
	})
}
