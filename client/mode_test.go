package client

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func modeOf(options ...ConsumerOption) mode { return new(Client).Consumer("c", options...).mode }

func TestOptionsChooseTheSameModeInAnyOrder(t *testing.T) {
	lease, external := WithLease(time.Second), WithExternal(time.Hour)
	for _, c := range []struct {
		options []ConsumerOption
		want    mode
	}{
		{nil, mode{kind: hiddenLease}},
		{[]ConsumerOption{WithoutLease()}, mode{kind: noLease}},
		{[]ConsumerOption{WithoutLease(), lease}, mode{kind: visibleLease, leaseMs: 1000}},
		{[]ConsumerOption{lease, WithoutLease()}, mode{kind: visibleLease, leaseMs: 1000}},
		{[]ConsumerOption{external, lease}, mode{kind: externalLease, leaseMs: 1000, windowMs: 3_600_000}},
		{[]ConsumerOption{lease, external}, mode{kind: externalLease, leaseMs: 1000, windowMs: 3_600_000}},
	} {
		require.Equal(t, c.want, modeOf(c.options...))
	}
}

func TestWhichLeasesAreRenewed(t *testing.T) {
	for _, c := range []struct {
		mode        mode
		inRun, want bool
	}{
		{mode{kind: hiddenLease}, false, true},
		{mode{kind: noLease}, false, true},
		{mode{kind: visibleLease}, false, false},
		{mode{kind: visibleLease}, true, true},
		{mode{kind: externalLease}, false, false},
		{mode{kind: externalLease, extends: true}, false, true},
	} {
		require.Equal(t, c.want, c.mode.termsFor(c.inRun).renews, "%+v", c)
	}
}

func TestWhichAttemptsNeedAGrant(t *testing.T) {
	for _, c := range []struct {
		kind  leaseKind
		start attemptStart
		want  bool
	}{
		{hiddenLease, attemptStart{}, true},
		{hiddenLease, attemptStart{hasResult: true}, false},
		{hiddenLease, attemptStart{hasResult: true, held: true}, true},
		{noLease, attemptStart{}, false},
		{noLease, attemptStart{held: true}, true},
		{noLease, attemptStart{tracked: true}, true},
		{noLease, attemptStart{tracked: true, hasResult: true}, false},
		{visibleLease, attemptStart{}, true},
		{externalLease, attemptStart{}, true},
	} {
		require.Equal(t, c.want, mode{kind: c.kind}.needsGrant(c.start), "%+v", c)
	}
}

func TestHowAGrantEndsAfterAFailure(t *testing.T) {
	failed := errors.New("failed")
	noWindow, window := mode{kind: externalLease}, mode{kind: externalLease, windowMs: 1}
	for name, c := range map[string]struct {
		mode    mode
		failure attemptFailure
		inRun   bool
		want    grantEnding
	}{
		"no side effects":    {mode{kind: visibleLease}, attemptFailure{err: failed}, false, endUnsent},
		"nothing was sent":   {noWindow, attemptFailure{err: NotSent(failed)}, false, endUnsent},
		"no window":          {noWindow, attemptFailure{err: failed, interrupted: true}, true, endUncertain},
		"given up":           {window, attemptFailure{err: GiveUp(failed)}, true, endUncertain},
		"an error in Handle": {window, attemptFailure{err: failed, action: actionRetry}, false, endUncertain},
		"an error in Run":    {window, attemptFailure{err: failed, action: actionRetry}, true, endInWindow},
		"a timeout":          {window, attemptFailure{err: failed, interrupted: true}, false, endInWindow},
		"a lost race":        {window, attemptFailure{err: failed, lostRace: true}, false, endInWindow},
		"an outage":          {window, attemptFailure{err: failed, excused: true}, false, endInWindow},
		"a blocked commit":   {window, attemptFailure{err: failed, action: actionWait, inCommit: true}, false, endInWindow},
		"a failed commit":    {window, attemptFailure{err: failed, action: actionRetry, inCommit: true}, false, endUncertain},
	} {
		require.Equal(t, c.want, c.mode.endingAfter(&c.failure, c.inRun), name)
	}
}

func TestRenewedLeaseFollowsTheDelay(t *testing.T) {
	const second, noLimit = time.Second, time.Hour
	hidden, visible := leaseTerms{hidden: true, renews: true}, leaseTerms{leaseMs: 10_000, renews: true}
	for name, c := range map[string]struct {
		terms        leaseTerms
		delay, limit time.Duration
		wantMs       uint64
	}{
		"hidden, fast":           {hidden, second, noLimit, 5000},
		"hidden, slow":           {hidden, 3 * second, noLimit, 12_000},
		"hidden, stalled":        {hidden, time.Hour, noLimit, 45_000},
		"hidden, low limit":      {hidden, 0, second, 1000},
		"visible, fast":          {visible, second, noLimit, 10_000},
		"visible, slow":          {visible, 6 * second, noLimit, 24_000},
		"visible, limited":       {visible, 6 * second, 15 * second, 15_000},
		"visible, over a limit":  {visible, 6 * second, second, 10_000},
		"short window":           {leaseTerms{leaseMs: 10_000, windowMs: 60_000, renews: true}, 6 * second, noLimit, 15_000},
		"the cluster's duration": {leaseTerms{renews: true}, 6 * second, noLimit, 0},
		"not renewed":            {leaseTerms{leaseMs: 10_000}, 6 * second, noLimit, 10_000},
	} {
		require.Equal(t, c.wantMs, c.terms.durationMs(c.delay, c.limit), name)
	}
}
