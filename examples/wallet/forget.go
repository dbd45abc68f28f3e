package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvonce/kvonce/client"
)

// forget frees the IDs of transfers that a restore may have lost. The operator must have checked
// that they are missing from the cluster's history, or their retries move the money twice.
func forget(ctx context.Context, ids []string) error {
	c, err := connectWithJournal(ctx)
	if err != nil {
		return err
	}
	defer disconnect(c)
	for _, id := range ids {
		if err := forgetIfUnknown(ctx, c, id); err != nil {
			return fmt.Errorf("transfer %s: %w", id, err)
		}
	}
	return nil
}

func forgetIfUnknown(ctx context.Context, c *client.Client, id string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, found, err := c.Recall(ctx, id)
	if !found {
		fmt.Printf("%s is unused, or was forgotten before\n", id)
		return nil
	}
	if !errors.Is(err, client.ErrWrongCluster) {
		return errors.Join(errors.New("no restore has affected it"), err)
	}
	return c.Forget(ctx, id)
}
