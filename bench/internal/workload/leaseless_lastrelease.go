//go:build lastrelease

package workload

import "github.com/kvonce/kvonce/client"

// WithoutLease does nothing, because the last release takes no lease by default.
func WithoutLease() client.ConsumerOption { return func(*client.Consumer) {} }
