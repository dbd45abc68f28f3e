package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/testkit/clustertest"
)

func TestEmptyResultsAreExplained(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, localcluster.Config{Nodes: 1})
	u := &inboxUser{binary: &binary{t: t, endpoints: strings.Join(c.Endpoints(), ",")}}
	u.cli(exitOK, "put orders/1 v")
	u.cli(exitOK, "put stars/* v")
	u.cli(exitOK, "inbox consumer report --retention 30d")

	const states, literal = "--state selects one of in_progress, completed, released", "* is not a wildcard"
	for command, hint := range map[string]string{
		"inbox list report":                                 states,
		"inbox list report -o table":                        states,
		"inbox list report --error timeout":                 states,
		"inbox list report --idempotency-key k":             states,
		"inbox list report --state released --key-prefix *": literal,
		"inbox dead-letters report --key-prefix a*":         literal,
		"list orders/*":                                     literal,
		"list --count orders/*":                             literal,
		"get --prefix orders/*":                             literal,
		"delete --prefix orders/*":                          literal,
		"delete orders/*":                                   literal,
		"locks jobs/*":                                      literal,
		"watch --prefix stars/* --after 0 --count 1":        literal,
		"clients --name shop":                               "no registered client matches",
	} {
		assert.Equal(t, 1, strings.Count(u.cli(exitOK, command).stderr, hint), command)
	}
	for _, command := range []string{
		"list stars/*", "list none/", "list orders/* -o json", "inbox list report --state uncertain", "delete stars/*",
	} {
		assert.Empty(t, u.cli(exitOK, command).stderr, command)
	}
	assert.Equal(t, "0\n", u.cli(exitOK, "list --count orders/*").stdout)
}
