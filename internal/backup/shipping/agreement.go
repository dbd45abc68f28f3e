package shipping

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvonce/kvonce/internal/sys/durable"
	"github.com/kvonce/kvonce/internal/sys/logthrottle"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// compareInterval is how often a node compares its settings with those of the other members.
const compareInterval = 5 * time.Second

// expectation is a node's durable record of whether the cluster should have a continuous backup.
// Members pass it on, so it outlives the replacement of all of them.
type expectation struct {
	Location   string `json:"location"` // empty if none is expected
	Generation uint64 `json:"generation"`
	// Shipped means that this node has, or was the last member to have, a continuous backup.
	Shipped bool `json:"shipped"`
}

func (e *expectation) set(location string) {
	if (location == "") != (e.Location == "") {
		e.Generation++
	}
	e.Location = location
}

// Agreement compares the members' settings, and notices a backup that ends by accident. It runs on
// every node, with or without a continuous backup.
type Agreement struct {
	Members *Members
	Own     func() *kvoncev1.ContinuousBackup // returns nil if this node has none
	// TurnedOff means that this node's location was set to nothing, rather than omitted.
	TurnedOff bool
	File      string // holds the expectation
	Log       *slog.Logger

	result          atomic.Pointer[kvoncev1.BackupAgreement]
	loaded          sync.Once
	mu              sync.Mutex
	expected, saved expectation
}

// Result returns the last comparison without blocking, or nil if there was none.
func (a *Agreement) Result() *kvoncev1.BackupAgreement { return a.result.Load() }

// Run compares the settings until ctx is cancelled.
func (a *Agreement) Run(ctx context.Context) {
	throttle := logthrottle.Throttle{MaxInterval: time.Hour}
	for ok := true; ok; ok = sleep(ctx, compareInterval) {
		if err := a.compare(ctx, false); err != nil {
			if allowed, _ := throttle.Allow("save", time.Now()); allowed {
				a.Log.Warn("cannot record whether a continuous backup is expected; will retry", "error", err)
			}
		}
	}
}

// TurnOff records that no continuous backup is expected. It fails while a member has one.
func (a *Agreement) TurnOff(ctx context.Context) error { return a.compare(ctx, true) }

func (a *Agreement) compare(ctx context.Context, turnOff bool) error {
	a.loaded.Do(a.load)
	own, others := a.Own(), a.Members.poll(ctx)
	a.mu.Lock()
	defer a.mu.Unlock()
	e, location, difference := &a.expected, own.GetLocation(), ""
	for _, m := range others {
		if m.agreement.GetGeneration() > e.Generation {
			e.Location, e.Generation = m.agreement.GetExpectedLocation(), m.agreement.GetGeneration()
		}
		if difference = cmp.Or(difference, m.difference(own)); m.ships() {
			location = cmp.Or(location, m.backup.GetLocation())
		}
	}
	switch {
	case location != "" && turnOff:
		return fmt.Errorf(`a member still keeps a continuous backup in %s; restart every node with --backup-to=""`, location)
	case location != "":
		e.set(location)
		e.Shipped = own != nil
	case turnOff, a.TurnedOff && e.Shipped && !slices.ContainsFunc(others, func(m member) bool { return !m.responds }):
		e.set("")
	}
	a.result.Store(&kvoncev1.BackupAgreement{ExpectedLocation: e.Location, Generation: e.Generation,
		Ended: e.Location != "" && location == "", Difference: difference})
	return a.save()
}

func (a *Agreement) load() {
	text, err := os.ReadFile(a.File)
	if err == nil {
		err = json.Unmarshal(text, &a.saved)
	}
	if a.expected = a.saved; err != nil && !errors.Is(err, fs.ErrNotExist) {
		a.Log.Warn("cannot read whether a continuous backup is expected; relying on the other members", "file", a.File, "error", err)
	}
}

func (a *Agreement) save() error {
	if a.expected == a.saved {
		return nil
	}
	text, _ := json.Marshal(a.expected) // never fails
	if err := durable.WriteFile(a.File, text); err != nil {
		return err
	}
	a.saved = a.expected
	return nil
}
