//go:build lastrelease

package workload

import "github.com/kvonce/kvonce/client"

// WithoutLease does nothing, because the last release takes no lease by default.
func WithoutLease() client.ConsumerOption { return func(*client.Consumer) {} }

// withLease makes a consumer take a lease of the default duration.
func withLease() client.ConsumerOption { return client.WithLease(0) }
