//go:build !lastrelease

package workload

import "github.com/kvonce/kvonce/client"

// WithoutLease makes a consumer send each message as one transaction.
func WithoutLease() client.ConsumerOption { return client.WithoutLease() }

// withLease does nothing, because a consumer takes a lease by default.
func withLease() client.ConsumerOption { return func(*client.Consumer) {} }
