package node

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/server/datadir"
	"github.com/kvonce/kvonce/internal/testkit/lockedbuffer"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// backupWithRejectedMessage returns a backup in which the consumer "payments" has a dead letter
// with the key "rejected".
func backupWithRejectedMessage(t *testing.T) []byte {
	c := newNetCluster(t, 1)
	c.start(c.nodes...)
	c.ready(c.nodes...)
	// The result is ignored here, because the test checks the dead letter after restoring the
	// backup.
	_, _ = c.open().Consumer("payments").Handle(testContext(t), client.Message{Key: "rejected"},
		func(context.Context, *client.Work) ([]byte, error) { return nil, client.GiveUp(errors.New("bug")) })
	return c.nodes[0].backup(t)
}

func TestConsumersPausedByRestoreStayPausedAfterMemberReplacement(t *testing.T) {
	slow.Lengthy(t)
	t.Parallel()
	c := newNetCluster(t, 1)
	first := c.nodes[0]
	first.config.Tuning = steadyTuning()
	_, err := Restore(bytes.NewReader(backupWithRejectedMessage(t)), first.config, datadir.RestoreOptions{PauseConsumers: true})
	require.NoError(t, err)
	second := c.replacement("n2")
	c.start(first, second)
	c.ready(first)
	k := c.open()
	for letter, err := range k.Inbox().DeadLetters(testContext(t), "payments") {
		require.NoError(t, err)
		_, err = k.Inbox().Retry(testContext(t), letter)
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool { return k.AddMember(testContext(t), "n2", second.config.ListenRaft) == nil }, testTimeout, poll)
	require.Eventually(t, func() bool { return k.PromoteMember(testContext(t), "n2") == nil }, testTimeout, poll)
	require.Eventually(t, func() bool { return k.RemoveMember(testContext(t), "n1") == nil }, testTimeout, poll)
	first.requireExitAfterRemoval(t)

	process := func(consumer string) error {
		_, err := k.Consumer(consumer).Process(testContext(t), client.Message{Key: "rejected"}, k.Txn())
		return err
	}
	require.ErrorContains(t, process("payments"), "paused")
	record, err := k.Inbox().Message(testContext(t), "payments", "rejected")
	require.NoError(t, err)
	require.Equal(t, client.MessageReleased, record.State)
	require.True(t, second.node.Service().Stats().ConsumersPaused)
	_, err = k.Inbox().Resume(testContext(t), "payments")
	require.NoError(t, err)
	require.NoError(t, process("payments"))
	require.ErrorContains(t, process("not in the backup"), "paused")
}

func TestMembersMustAgreeOnPausingConsumers(t *testing.T) {
	t.Parallel()
	file := backupWithRejectedMessage(t)
	c := newNetCluster(t, 2)
	var log lockedbuffer.Buffer
	for i, m := range c.nodes {
		m.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		_, err := Restore(bytes.NewReader(file), m.config, datadir.RestoreOptions{PauseConsumers: i == 0})
		require.NoError(t, err)
	}
	c.start(c.nodes...)
	require.Eventually(t, func() bool { return strings.Contains(log.String(), "--pause-consumers") }, testTimeout, poll)
	for _, m := range c.nodes {
		require.False(t, m.node.Service().Stats().Started)
	}
}
