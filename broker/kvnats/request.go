package kvnats

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// pullRequest receives one batch. It replaces nats.go's Fetch, which mistakes a stored message with
// an empty body and a Status header for the server's own, and drops it with the rest of the batch.
type pullRequest struct {
	messages chan jetstream.Msg // buffers the whole batch, and is closed when the request ends
	err      error              // valid once messages is closed

	mu           sync.Mutex
	remaining    int // 0 once the request has ended
	subscription *nats.Subscription
	expiry       *time.Timer
}

// startPull requests up to size messages. If wait is 0, it gets only those that are available now.
func (c Config) startPull(size int, wait time.Duration) (_ *pullRequest, err error) {
	p, conn := &pullRequest{messages: make(chan jetstream.Msg, size), remaining: size}, c.JetStream.Conn()
	p.mu.Lock()
	defer p.mu.Unlock()
	inbox := conn.NewInbox()
	if p.subscription, err = conn.Subscribe(inbox, p.receive); err != nil {
		return nil, err
	}
	p.expiry = time.AfterFunc(wait+pullGrace, p.expire)
	body := fmt.Appendf(nil, `{"batch":%d,"expires":%d,"no_wait":%t}`, size, wait, wait == 0)
	// The default pending limits would drop a part of a large batch.
	if err := cmp.Or(p.subscription.SetPendingLimits(-1, -1), conn.PublishRequest(c.pullSubject(), inbox, body)); err != nil {
		p.end(err)
		return nil, err
	}
	return p, nil
}

func (c Config) pullSubject() string {
	options := c.JetStream.Options()
	prefix := strings.TrimSuffix(cmp.Or(options.APIPrefix, jetstream.DefaultAPIPrefix), ".")
	if options.Domain != "" {
		prefix = "$JS." + options.Domain + ".API"
	}
	return prefix + ".CONSUMER.MSG.NEXT." + c.Stream + "." + c.Consumer
}

func (p *pullRequest) receive(msg *nats.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	const noMessages, expired = "404", "408"
	switch status := msg.Header.Get("Status"); {
	case p.remaining == 0:
	case msg.Reply != "": // Only a stored message has a subject for its acknowledgement.
		p.messages <- pulledMsg{msg}
		if p.remaining--; p.remaining == 0 {
			p.end(nil)
		}
	case status == noMessages, status == expired:
		p.end(nil)
	default:
		p.end(fmt.Errorf("status %s: %s", status, cmp.Or(msg.Header.Get("Description"), "the consumer is unavailable")))
	}
}

func (p *pullRequest) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.remaining > 0 {
		p.end(nil)
	}
}

// end requires p.mu.
func (p *pullRequest) end(err error) {
	p.remaining, p.err = 0, err
	p.expiry.Stop()
	_ = p.subscription.Unsubscribe() // It fails only if the connection is closing.
	close(p.messages)
}
