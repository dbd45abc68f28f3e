package idempotent_test

import (
	"testing"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/client/internal/examplenode"
	"github.com/kvonce/kvonce/internal/testkit/testcache"
)

// The examples' results depend on a program that this package does not import.
func TestExamplesRerunWhenTheServerChanges(t *testing.T) {
	testcache.DependsOnBuild(t, ".", examplenode.Server)
}

// cluster returns the endpoint of a new cluster.
func cluster() client.Option { return client.WithEndpoints(examplenode.Start()) }
