//go:build !lastrelease

package workload

import "github.com/kvonce/kvonce/client"

// WithoutLease makes a consumer send each message as one transaction.
func WithoutLease() client.ConsumerOption { return client.WithoutLease() }
