package fsm

import (
	"fmt"

	"github.com/kvonce/kvonce/inbox"
	"github.com/kvonce/kvonce/internal/canon"
	"github.com/kvonce/kvonce/registry"
)

// Setting numbers a replicated setting. The numbers are part of the log and snapshot format.
type Setting int

// The settings.
const (
	MaxKeyBytes Setting = iota
	MaxValueBytes
	MaxTxnOps
	MaxRequestBytes
	ClientAnswerBytes
	TotalAnswerBytes
	Window
	MaxClients
	ClientTTL
	ClientTTLMin
	ClientTTLMax
	TombstoneSpan
	MaxTombstones
	RemovalsPerEntry
	KeySpaceBytes
	PageKeys
	PageBytes
	InboxRecords
	InboxBytes
	InboxConsumers
	InboxEntities
	InboxDeadLetters
	InboxResultBytes
	InboxPayloadBytes
	InboxRetention
	HTTPRetention
	InboxLease
	InboxLeaseMax
	MaxClockSkew
	RequireTLS
	OpenMetrics
	numSettings
)

// firstSettings is how many settings the formats began with. One that is added later stands behind them, and its
// default is part of the formats: what was written before the setting existed means that value, for ever.
const firstSettings = int(PageBytes) + 1

// SettingInfo describes a setting. Values outside Min and Max are refused; Max is a hard ceiling that fits the wire.
type SettingInfo struct {
	Name              string
	Default, Min, Max uint64
	Unit, Description string
}

const (
	kib = 1 << 10
	mib = 1 << 20
	gib = 1 << 30

	second = 1000
	minute = 60 * second
	hour   = 60 * minute
	day    = 24 * hour
)

var settingInfos = [numSettings]SettingInfo{
	MaxKeyBytes:       {"max_key_bytes", 4 * kib, 16, 64 * kib, "bytes", "longest key"},
	MaxValueBytes:     {"max_value_bytes", 1 * mib, 16, 4 * mib, "bytes", "largest value"},
	MaxTxnOps:         {"max_txn_ops", 128, 1, 1024, "count", "operations in each part of a transaction"},
	MaxRequestBytes:   {"max_request_bytes", 3 * mib / 2, 1 * kib, 6 * mib, "bytes", "largest command"},
	ClientAnswerBytes: {"client_answer_bytes", 8 * mib, 64 * kib, 16 * mib, "bytes", "answers held for one client"},
	TotalAnswerBytes:  {"total_answer_bytes", 1 * gib, 1 * mib, 64 * gib, "bytes", "answers held for all clients"},
	Window:            {"window", 1024, 1, registry.MaxWindow, "count", "how far a sequence may lie ahead of the first outstanding one; for clients that register from now on"},
	MaxClients:        {"max_clients", 1_000_000, 1, 16_000_000, "count", "registered clients"},
	ClientTTL:         {"client_ttl_ms", 5 * minute, 1 * second, 24 * hour, "milliseconds", "time to live of a client that asks for none"},
	ClientTTLMin:      {"client_ttl_min_ms", 5 * second, 1 * second, 24 * hour, "milliseconds", "shortest time to live a client may ask for"},
	ClientTTLMax:      {"client_ttl_max_ms", 24 * hour, 1 * second, 30 * 24 * hour, "milliseconds", "longest time to live a client may ask for"},
	TombstoneSpan:     {"tombstone_span_ms", 24 * hour, 1 * second, 365 * 24 * hour, "milliseconds", "how long the verdicts of an expired client are kept"},
	MaxTombstones:     {"max_tombstones", 1_000_000, 0, 16_000_000, "count", "expired clients whose verdicts are kept; the oldest go first"},
	RemovalsPerEntry:  {"removals_per_entry", 1000, 1, 100_000, "count", "expired items removed by one log entry"},
	KeySpaceBytes:     {"key_space_bytes", 8 * gib, 1 * mib, 1024 * gib, "bytes", "keys, values and overhead; writes that grow it are refused above"},
	PageKeys:          {"page_keys", 1000, 1, 100_000, "count", "keys in a page of a range"},
	PageBytes:         {"page_bytes", 1 * mib, 1 * kib, 8 * mib, "bytes", "size of a page of a range; it always holds one key"},
	InboxRecords:      {"inbox_records", 10_000_000, 1, 1_000_000_000, "count", "messages that are remembered; new ones are refused above, none is forgotten early"},
	InboxBytes:        {"inbox_bytes", 4 * gib, 1 * mib, 1024 * gib, "bytes", "messages, results and dead letters with their overhead; new ones are refused above"},
	InboxConsumers:    {"inbox_consumers", 100_000, 1, 10_000_000, "count", "consumers"},
	InboxEntities:     {"inbox_entities", 1_000_000, 1, 100_000_000, "count", "entities whose last sequence is remembered"},
	InboxDeadLetters:  {"inbox_dead_letters", 100_000, 1, 100_000_000, "count", "dead letters"},
	InboxResultBytes:  {"inbox_result_bytes", 1 * mib, 1 * kib, 4 * mib, "bytes", "recorded result of a message with the answer of its transaction"},
	InboxPayloadBytes: {"inbox_payload_bytes", 64 * kib, 0, 1 * mib, "bytes", "what a dead letter keeps of its payload, from the beginning"},
	InboxRetention:    {"inbox_retention_ms", 14 * day, 1 * second, 100 * 365 * day, "milliseconds", "how long a message is remembered after it was done, for consumers that declare nothing"},
	HTTPRetention:     {"http_key_retention_ms", 1 * day, 1 * minute, 365 * day, "milliseconds", "how long an Idempotency-Key of the HTTP interface is remembered"},
	InboxLease:        {"inbox_lease_ms", 1 * minute, 1 * second, 30 * day, "milliseconds", "lease of a message that is begun without asking for one"},
	InboxLeaseMax:     {"inbox_lease_max_ms", 12 * hour, 1 * second, 30 * day, "milliseconds", "longest lease"},
	MaxClockSkew:      {"max_clock_skew_ms", 10 * minute, 1 * second, 12 * hour, "milliseconds", "by how much the wall clocks of two nodes may differ; external work counts on it"},
	RequireTLS:        {"require_tls", 0, 0, 1, "0 or 1", "with 1, nodes refuse connections in plain text, their own among each other too"},
	OpenMetrics:       {"open_metrics", 1, 0, 1, "0 or 1", "with 0, metrics require the monitor permission when authentication is enabled"},
}

// since returns the level from which on a setting is known.
func (s Setting) since() atLevel {
	if s >= RequireTLS {
		return 2
	}
	return 1
}

// Settings is a value for every setting.
type Settings [numSettings]uint64

// DefaultSettings returns the values that a new cluster gets unless it is told otherwise.
func DefaultSettings() (s Settings) {
	for i := range settingInfos {
		s[i] = settingInfos[i].Default
	}
	return s
}

// SettingInfos describes all settings in the order of their numbers.
func SettingInfos() []SettingInfo { return append([]SettingInfo(nil), settingInfos[:]...) }

// SettingByName finds a setting.
func SettingByName(name string) (Setting, bool) {
	for i := range settingInfos {
		if settingInfos[i].Name == name {
			return Setting(i), true
		}
	}
	return 0, false
}

// Change is a new value for a setting.
type Change struct {
	Setting Setting
	Value   uint64
}

// SettingError says which setting has a value that it can't have.
type SettingError struct {
	Name, Reason string
}

func (e *SettingError) Error() string { return e.Name + " " + e.Reason }

// With returns the settings with changes made, or what is wrong with the result.
func (s Settings) With(changes ...Change) (Settings, *SettingError) {
	for _, c := range changes {
		if c.Setting < 0 || c.Setting >= numSettings {
			return s, unknownSetting(c.Setting)
		}
		s[c.Setting] = c.Value
	}
	return s, s.check()
}

func unknownSetting(s Setting) *SettingError {
	return &SettingError{fmt.Sprintf("setting %d", s), "is unknown"}
}

func (s Settings) check() *SettingError {
	for i, v := range s {
		if d := settingInfos[i]; v < d.Min || v > d.Max {
			return &SettingError{d.Name, fmt.Sprintf("is %d, must be %d to %d %s", v, d.Min, d.Max, d.Unit)}
		}
	}
	if s[ClientTTLMin] > s[ClientTTL] || s[ClientTTL] > s[ClientTTLMax] {
		return &SettingError{settingInfos[ClientTTL].Name, fmt.Sprintf(
			"is %d, must lie between client_ttl_min_ms (%d) and client_ttl_max_ms (%d)", s[ClientTTL], s[ClientTTLMin], s[ClientTTLMax])}
	}
	if s[InboxLease] > s[InboxLeaseMax] {
		return &SettingError{settingInfos[InboxLease].Name, fmt.Sprintf("is %d, must be at most inbox_lease_max_ms (%d)", s[InboxLease], s[InboxLeaseMax])}
	}
	return nil
}

func (s *Settings) limits() registry.Limits {
	return registry.Limits{
		MaxClients: s[MaxClients], Window: s[Window],
		DefaultTTL: s[ClientTTL], MinTTL: s[ClientTTLMin], MaxTTL: s[ClientTTLMax],
		ClientAnswerBytes: s[ClientAnswerBytes], TotalAnswerBytes: s[TotalAnswerBytes],
		TombstoneSpan: s[TombstoneSpan], MaxTombstones: s[MaxTombstones],
	}
}

func (s *Settings) inboxLimits() inbox.Limits {
	return inbox.Limits{
		Records: s[InboxRecords], Bytes: s[InboxBytes], Consumers: s[InboxConsumers], Entities: s[InboxEntities],
		Letters: s[InboxDeadLetters], ResultBytes: s[InboxResultBytes], PayloadBytes: s[InboxPayloadBytes],
		Retention: s[InboxRetention], HTTPRetention: s[HTTPRetention], Lease: s[InboxLease], MaxLease: s[InboxLeaseMax],
		MaxSkew: s[MaxClockSkew],
	}
}

func (s *Settings) append(b []byte) []byte {
	defaults := DefaultSettings()
	return appendValues(b, s[:], defaults[:], firstSettings)
}

// decodeSettings demands a value for each of the first settings: a default that was compiled into one node must not
// decide.
func decodeSettings(r *canon.Reader) (s Settings) {
	s = DefaultSettings()
	decodeValues(r, s[:], firstSettings)
	return s
}

// appendValues appends the first values, and those behind them up to the last that isn't its default. So a setting that
// nobody has changed alters no bytes and no digest, and versions that know different settings can work together.
func appendValues(b []byte, values, defaults []uint64, first int) []byte {
	n := len(values)
	for n > first && values[n-1] == defaults[n-1] {
		n--
	}
	b = canon.AppendUint(b, uint64(n))
	for _, v := range values[:n] {
		b = canon.AppendUint(b, v)
	}
	return b
}

// decodeValues reads what appendValues wrote over the defaults.
func decodeValues(r *canon.Reader, values []uint64, first int) {
	n := r.Uint()
	if r.Err() == nil && (n < uint64(first) || n > uint64(len(values))) {
		r.Fail(fmt.Errorf("%d settings, this version knows %d to %d", n, first, len(values)))
	}
	for i := range values[:min(n, uint64(len(values)))] {
		v := r.Uint()
		if i >= first && uint64(i) == n-1 && v == values[i] {
			r.Fail(canon.ErrNotCanonical)
		}
		values[i] = v
	}
}
