package kvsmq_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvonce/kvonce/broker/kvsmq"
	"github.com/kvonce/kvonce/internal/testkit/smqserver"
)

func TestLateTokenRenewalDoesNotStopTheSource(t *testing.T) {
	simulate(t, func(f *fixture) {
		var token atomic.Value
		token.Store(smqserver.Token)
		f.config.Client.Credentials = func(context.Context) (kvsmq.Credentials, error) {
			return kvsmq.Credentials{AccessKeyID: smqserver.TemporaryKeyID, AccessKeySecret: smqserver.Secret,
				SecurityToken: token.Load().(string)}, nil
		}
		expire := func() {
			token.Store("expired")
			time.AfterFunc(time.Second, func() { token.Store(smqserver.Token) })
		}
		f.fill("payments", 2)
		source := f.source()
		for range 2 {
			expire()
			e := f.next(source)
			expire()
			f.NoError(e.Settler.Heartbeat(f.ctx))
			expire()
			f.NoError(e.Settler.Ack(f.ctx))
			time.Sleep(2 * time.Minute)
		}
		token.Store("never renewed")
		_, err := source.Receive(f.ctx, 1)
		f.ErrorContains(err, "security token has expired")
	})
}

func TestReplayGivesUpDuringAnOutage(t *testing.T) {
	simulate(t, func(f *fixture) {
		replay := f.replay()
		f.loseRequest.Store(http.MethodGet)
		_, err := f.skipAll(replay)
		f.ErrorContains(err, "is incomplete")
		f.NoError(f.ctx.Err())
	})
}

func TestReplayWithoutCountsOutwaitsALostResponse(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.server.ZeroCounts.Store(true)
		f.fill("dead", 3)
		replay := f.replay()
		time.Sleep(2 * visibility)
		f.loseResponse.Store(http.MethodGet)
		n, err := f.skipAll(replay)
		f.Equal([]any{3, io.EOF}, []any{n, err})
	})
}

func TestReplayWithoutCountsReadsPastReturningLetters(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.server.ZeroCounts.Store(true)
		f.rewrite = func(body string) string {
			if strings.Contains(body, "<Messages") {
				time.Sleep(2 * time.Second)
			}
			return body
		}
		f.fill("dead", 9)
		replay := f.replay()
		f.loseRequest.Store(http.MethodPut)
		for _, e := range f.poll(replay, 8) {
			f.NoError(e.Settler.Release(f.ctx))
		}
		time.Sleep(2 * visibility)
		f.loseRequest.Store("")
		f.Equal("order-8", f.next(replay).Message.Key)
	})
}

func TestSlowReplayIsNotTakenForAThrottledOne(t *testing.T) {
	simulate(t, func(f *fixture) {
		replay := f.replay()
		time.Sleep(2 * time.Minute)
		_, err := f.skipAll(replay)
		f.Equal(io.EOF, err)
	})
}

func TestUnknownCodeForAStaleHandleDoesNotStallTheSource(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.rewrite = strings.NewReplacer("<ErrorCode>MessageNotExist", "<ErrorCode>Unknown").Replace
		f.fill("payments", 1)
		e := f.next(f.source())
		time.Sleep(visibility)
		start := time.Now()
		f.ErrorContains(e.Settler.Ack(f.ctx), "Unknown")
		f.Less(time.Since(start), visibility)
	})
}

func TestUnreadableMessageDoesNotBlockItsBatch(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.rewrite = strings.NewReplacer("order-0", "&#1;").Replace
		f.fill("payments", 3)
		for source := f.source(); f.count("payments") > 1; {
			for _, e := range f.poll(source, 100) {
				f.NoError(e.Settler.Ack(f.ctx))
			}
		}
		f.Contains(f.log.String(), "unreadable")
	})
}

func TestDeletionWithALostResponseSucceeds(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.fill("dead", 1)
		f.loseResponse.Store(http.MethodDelete)
		f.NoError(f.next(f.replay()).Settler.Ack(f.ctx))
		f.Zero(f.count("dead"))
	})
}

func TestLastingDenialStopsTheSourceWhateverItsCode(t *testing.T) {
	for _, code := range []string{"AccessDeniedByRamPolicy", "Undocumented"} {
		for _, method := range []string{http.MethodDelete, http.MethodGet} {
			simulate(t, func(f *fixture) {
				f.rewrite = strings.NewReplacer("AccessDenied", code).Replace
				f.fill("payments", 1)
				source := f.source()
				f.deny.Store(method)
				envelopes, err := source.Receive(f.ctx, 1)
				for ; err == nil; envelopes, err = source.Receive(f.ctx, 1) {
					for _, e := range envelopes {
						f.Error(e.Settler.Ack(f.ctx))
					}
				}
				f.ErrorContains(err, code)
				f.ErrorContains(err, "RAM policy")
			})
		}
	}
}

func TestBriefDenialsWithAnUnknownCodeAreRetried(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.rewrite = strings.NewReplacer("AccessDenied", "Undocumented").Replace
		f.fill("payments", 5)
		source := f.source()
		for range 5 {
			f.deny.Store(http.MethodDelete)
			time.AfterFunc(time.Second, func() { f.deny.Store("") })
			f.NoError(f.next(source).Settler.Ack(f.ctx))
			time.Sleep(30 * time.Second)
		}
	})
}

func TestDenialIsLastingAcrossRareAttempts(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.rewrite = strings.NewReplacer("AccessDenied", "Undocumented").Replace
		f.fill("payments", 1)
		source := f.source()
		f.deny.Store(http.MethodDelete)
		for range 2 {
			ctx, cancel := context.WithTimeout(f.ctx, 30*time.Second) // as in Run
			f.Error(f.next(source).Settler.Ack(ctx))
			cancel()
			time.Sleep(90 * time.Second)
		}
		_, err := source.Receive(f.ctx, 1)
		f.ErrorContains(err, "RAM policy")
	})
}
