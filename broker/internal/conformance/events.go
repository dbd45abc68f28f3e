package conformance

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"

	"github.com/kvonce/kvonce/client"
)

// A worker reports events on its standard output, one per line. The status of each inbox call,
// such as "duplicate", is also an event.
const (
	eventOpened        = "source-opened"
	eventReceived      = "delivery-received"
	eventSettled       = "delivery-settled"
	eventAcknowledging = "delivery-acknowledging"
	eventHandled       = "handler-returned"
	eventDraining      = "worker-draining"
	eventDying         = "worker-dying"
	eventDeadLettered  = "delivery-dead-lettered"
)

func emit(event, key string) { fmt.Printf("%s %.40s\n", event, key) }

// eventCounts counts one worker's events.
type eventCounts struct {
	mu     sync.Mutex
	total  map[string]int
	perKey map[string]int
}

func newEventCounts() *eventCounts {
	return &eventCounts{total: map[string]int{}, perKey: map[string]int{}}
}

func (e *eventCounts) read(r io.Reader) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		event, _, _ := strings.Cut(lines.Text(), " ")
		e.mu.Lock()
		e.total[event]++
		e.perKey[lines.Text()]++
		e.mu.Unlock()
	}
}

func (e *eventCounts) count(event string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.total[event]
}

// mostFor returns the highest count of an event for any one of the messages.
func (e *eventCounts) mostFor(event string, messages ...Message) (most int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, m := range messages {
		most = max(most, e.perKey[event+" "+m.key()])
	}
	return most
}

// observedSource reports an adapter's activity as events.
type observedSource struct{ client.Source }

func (s observedSource) Open(ctx context.Context, config client.SourceConfig) error {
	defer emit(eventOpened, "")
	return s.Source.Open(ctx, config)
}

func (s observedSource) Receive(ctx context.Context, limit int) ([]client.Envelope, error) {
	envelopes, err := s.Source.Receive(ctx, limit)
	if len(envelopes) > limit {
		return nil, fmt.Errorf("received %d messages with a limit of %d", len(envelopes), limit)
	}
	for i, envelope := range envelopes {
		emit(eventReceived, envelope.Message.Key)
		envelopes[i].Settler = observedSettler{envelope.Settler, envelope.Message.Key}
	}
	return envelopes, err
}

type observedSettler struct {
	client.Settler
	key string
}

func (s observedSettler) DeadLetter(ctx context.Context, reason error) error {
	err := s.Settler.DeadLetter(ctx, reason)
	if err == nil {
		emit(eventDeadLettered, s.key)
	}
	return err
}

func (s observedSettler) Ack(ctx context.Context) error {
	emit(eventAcknowledging, s.key)
	defer emit(eventSettled, s.key)
	return s.Settler.Ack(ctx)
}

func (s observedSettler) Release(ctx context.Context) error {
	defer emit(eventSettled, s.key)
	return s.Settler.Release(ctx)
}
