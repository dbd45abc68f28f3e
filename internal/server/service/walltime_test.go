package service_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

func TestInboxReportsWallTimesAcrossAnOutage(t *testing.T) {
	t.Parallel()
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		l := c.Leader()
		created := time.Now()
		fence := mustCall(t, l, "", beginExternal("m", 1)).GetCommand().GetInbox().GetFence()
		c.Crash(l)
		time.Sleep(time.Hour)
		c.Start(l)
		l = c.Leader()
		rejected := time.Now()
		mustCall(t, l, "", abandonRequest("m", &kvoncev1.Abandon{Fence: fence, NotSent: true, GiveUp: true}))

		read := func(q *kvoncev1.InboxRead) *kvoncev1.InboxView {
			q.Consumer = []byte("mail")
			r := &kvoncev1.Request{Kind: &kvoncev1.Request_Read{Read: &kvoncev1.Read{Kind: &kvoncev1.Read_Inbox{Inbox: q}}}}
			return mustCall(t, l, "", r).GetRead().GetInbox()
		}
		m := read(&kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_Message{Message: &kvoncev1.GetMessage{MessageKey: []byte("m")}}}).GetMessages()[0]
		d := read(&kvoncev1.InboxRead{Kind: &kvoncev1.InboxRead_DeadLetters{DeadLetters: &kvoncev1.ListDeadLetters{}}}).GetDeadLetters()[0]
		require.Less(t, m.GetSinceMs()-m.GetCreatedMs(), uint64(time.Minute.Milliseconds()), "cluster time paused")
		require.WithinDuration(t, created, time.UnixMilli(int64(m.GetCreatedUnixMs())), 2*time.Second)
		for _, ms := range []uint64{m.GetSinceUnixMs(), d.GetFirstUnixMs(), d.GetLastUnixMs()} {
			require.WithinDuration(t, rejected, time.UnixMilli(int64(ms)), 2*time.Second)
		}
	})
}
