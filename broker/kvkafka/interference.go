package kvkafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// ownPollKey marks the context of the source's own polls.
type ownPollKey struct{}

var _ kgo.HookPollStart = (*member)(nil)

// OnPollStart reports a poll by the application, which takes records away from the source.
func (m *member) OnPollStart(ctx context.Context) {
	if ctx == nil || ctx.Value(ownPollKey{}) != nil { // franz-go polls without a context when it closes.
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.logger != nil {
		m.reportInterference("the application polled with Run's Kafka client, so Run misses records; use another client")
	}
}

// undoForeignCommit makes the member commit p again if the client's last commit is beyond every offset
// that the member has inherited or sent. The caller holds m.mu and the lock for commits.
func (m *member) undoForeignCommit(p *partition, last kgo.EpochOffset) {
	hasCommitted := p.committed != (checkpoint{})
	if !hasCommitted { // The last commit is the previous owner's, so the member inherits its offset.
		p.highest = last.Offset
	}
	safeToCommit := p.mark.Offset
	p.highest = max(p.highest, safeToCommit)
	if last.Offset <= p.highest {
		return
	}
	// The member skips a commit that equals its previous one. Forgetting that one makes it send the
	// safe offset again, which moves the group's offset back.
	p.committed = unknownCheckpoint
	m.reportInterference("the application committed unsettled records with Run's Kafka client, " +
		"so a crash can lose them; remove that commit")
}

func (m *member) reportInterference(text string) {
	if ok, _ := m.interference.Allow(text, time.Now()); ok {
		m.logger.Error(text)
	}
}
