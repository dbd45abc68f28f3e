// Package nodetest tests package client against real nodes, which run in memory and on virtual time.
// Nothing may import it, because a user's "go mod tidy" would then resolve the server's
// dependencies.
package nodetest
