package kvkafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
)

func TestApplicationsCommitIsLoggedAndUndone(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(3))
	source, log := f.openWith(f.config(), client.SourceConfig{})
	f.ack(f.receive(source, 3)[0])
	require.Equal(t, 1, f.flush(source))
	require.NotContains(t, log.String(), "the application")

	unlock, err := source.member.lockCommits(f.ctx()) // A concurrent renewal could overwrite the commit.
	require.NoError(t, err)
	err = source.config.Client.CommitUncommittedOffsets(f.ctx())
	unlock()
	require.NoError(t, err)
	require.Equal(t, 1, f.flush(source))
	require.Contains(t, log.String(), "the application committed")
}

func TestApplicationsPollIsLogged(t *testing.T) {
	f := newFixture(t, 1)
	source, log := f.openWith(f.config(), client.SourceConfig{})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	source.config.Client.PollFetches(ctx)
	source.config.Client.AllowRebalance()
	require.Contains(t, log.String(), "the application polled")
}

func TestShutdownIsNotMistakenForInterference(t *testing.T) {
	f := newFixture(t, 1)
	f.produce(numbered(3))
	source, log := f.openWith(f.config(), client.SourceConfig{})
	f.ack(f.receive(source, 2)...)
	f.stop(source)
	source.config.Client.Close()
	require.NotContains(t, log.String(), "the application")
}
