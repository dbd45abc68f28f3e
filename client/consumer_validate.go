package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// preflightTimeout limits the check with which Run starts, because Run must also start in an outage.
const preflightTimeout = 2 * time.Second

// The client checks the inbox's fixed limits itself, because a node's INVALID_ARGUMENT does not
// show whether the message, the consumer or the transaction is at fault.

func invalidOption(op, message string) *Error {
	return &Error{Op: op, Code: CodeInvalidOption, Outcome: NotApplied, Message: message}
}

// validate checks the configuration as far as that is possible without the cluster.
func (c *Consumer) validate(op string) error {
	switch {
	case c.invalid != nil:
		return invalidOption(op, c.invalid.Error())
	case c.name == "" || len(c.name) > inboxlimits.ConsumerBytes:
		return invalidOption(op, fmt.Sprintf("the consumer name has %d bytes; it must have 1 to %d",
			len(c.name), inboxlimits.ConsumerBytes))
	case max(c.mode.leaseMs, c.mode.windowMs) > inboxlimits.DurationMs:
		return invalidOption(op, "WithLease and WithExternal accept at most 100 years")
	}
	return nil
}

// preflight checks for configuration errors before Run receives a message, so that such an error
// does not use up one of the message's delivery attempts. If the cluster cannot be queried now, the
// error is detected when the first message is attempted.
func (c *Consumer) preflight(ctx context.Context) error {
	if err := c.validate("run"); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, preflightTimeout)
	defer cancel()
	switch _, err := c.client.Inbox().Consumer(ctx, c.name); {
	case hasCodeOf(err, ErrNotAllowed):
		return fmt.Errorf("run: a worker needs a role with --write-messages for consumer %q: %w", c.name, err)
	case actionFor(err) == actionStop:
		return err
	}
	if c.mode.leaseMs == 0 && c.mode.windowMs == 0 {
		return nil
	}
	settings, err := c.client.Settings(ctx)
	if err != nil {
		return nil // Skip the check, because workers are not required to have permission to read the settings.
	}
	return c.checkSettings(settings)
}

func settingValues(settings []*kvoncev1.SettingInfo) map[string]uint64 {
	values := make(map[string]uint64, len(settings))
	for _, s := range settings {
		values[s.GetName()] = s.GetValue()
	}
	return values
}

func (c *Consumer) checkSettings(settings []*kvoncev1.SettingInfo) error {
	values := settingValues(settings)
	if limit, ok := values["inbox_lease_max_ms"]; ok && c.mode.leaseMs > limit {
		return invalidOption("run", c.leaseTooLong(limit))
	}
	lease, skew := cmp.Or(c.mode.leaseMs, values["inbox_lease_ms"]), values["max_clock_skew_ms"]
	minimum := slices.Max(inboxlimits.WindowMinimums(lease, skew))
	if c.mode.windowMs > 0 && c.mode.windowMs < minimum {
		return invalidOption("run", fmt.Sprintf("WithExternal(%v) is too short: the lease and max_clock_skew_ms require %v",
			between(0, c.mode.windowMs), between(0, minimum)))
	}
	return nil
}

func (c *Consumer) leaseTooLong(limitMs uint64) string {
	return fmt.Sprintf("the lease of %v exceeds inbox_lease_max_ms (%v); renew a shorter lease or raise the setting",
		between(0, c.mode.leaseMs), between(0, limitMs))
}

// explainLimit adds the name of the relevant setting to the error if Begin failed because the lease
// is too long.
func (c *Consumer) explainLimit(err error) error {
	if limitMs := exceededLeaseLimit(err); limitMs == 0 || c.mode.leaseMs <= limitMs {
		return err
	}
	e, _ := errors.AsType[*Error](err)
	explained := *e
	explained.Message = c.leaseTooLong(e.Limit)
	return &explained
}
