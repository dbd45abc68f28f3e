package fsm

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
	"github.com/kvonce/kvonce/registry"
)

// Setting identifies a replicated setting. Its values are part of the log and snapshot format.
type Setting int

// Replicated settings. [SettingInfos] describes each one.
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
	InboxMemoryBytes
	InboxConsumerRecords
	InboxConsumerBytes
	HTTPKeyRecords
	HTTPKeyBytes
	EphemeralKeys
	MaxClientsPerUser
	numSettings
)

// numRequiredSettings is the number of settings in the original format. These settings are always
// encoded. Settings added later are encoded after them and may be omitted. The initial default of
// an added setting is part of the format and must never change, because that default is assumed
// when reading data written before the setting existed.
const numRequiredSettings = int(PageBytes) + 1

// SettingInfo describes a setting. Values outside [Min, Max] are rejected. Max is a hard limit that
// fits the wire protocol. It applies at the highest feature level; see [Setting.MaxAt].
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

	maxInboxRecords = 5_000_000_000
	maxInboxBytes   = 8192 * gib
)

var settingInfos = [numSettings]SettingInfo{
	MaxKeyBytes:          {"max_key_bytes", 4 * kib, 16, 64 * kib, "bytes", "maximum key size"},
	MaxValueBytes:        {"max_value_bytes", 1 * mib, 16, 4 * mib, "bytes", "maximum value size"},
	MaxTxnOps:            {"max_txn_ops", 128, 1, 1024, "count", "maximum entries in each of a transaction's compare, then and else lists"},
	MaxRequestBytes:      {"max_request_bytes", 3 * mib / 2, 1 * kib, 6 * mib, "bytes", "maximum size of an encoded command"},
	ClientAnswerBytes:    {"client_answer_bytes", 8 * mib, 64 * kib, 16 * mib, "bytes", "quota for one client's stored responses"},
	TotalAnswerBytes:     {"total_answer_bytes", 1 * gib, 1 * mib, 64 * gib, "bytes", "quota for the stored responses of all clients"},
	Window:               {"window", 1024, 1, registry.MaxWindow, "count", "how far a sequence number may be ahead of a client's oldest outstanding request; affects new clients only"},
	MaxClients:           {"max_clients", 1_000_000, 1, 16_000_000, "count", "maximum number of registered clients; operators have a small reserve above it"},
	ClientTTL:            {"client_ttl_ms", 5 * minute, 1 * second, 24 * hour, "milliseconds", "default client TTL (idle timeout)"},
	ClientTTLMin:         {"client_ttl_min_ms", 5 * second, 1 * second, 24 * hour, "milliseconds", "minimum TTL that a client may request"},
	ClientTTLMax:         {"client_ttl_max_ms", 24 * hour, 1 * second, 30 * 24 * hour, "milliseconds", "maximum TTL that a client may request"},
	TombstoneSpan:        {"tombstone_span_ms", 24 * hour, 1 * second, 365 * 24 * hour, "milliseconds", "retention of an expired client's request outcomes (its tombstone)"},
	MaxTombstones:        {"max_tombstones", 1_000_000, 0, 16_000_000, "count", "maximum number of client tombstones; the oldest are evicted first"},
	RemovalsPerEntry:     {"removals_per_entry", 1000, 1, 100_000, "count", "maximum number of expired items of each kind removed per log entry, and of keys and inbox records again per 100 messages in it; consumers take turns"},
	KeySpaceBytes:        {"key_space_bytes", 8 * gib, 1 * mib, 1024 * gib, "bytes", "quota for keys and values, including overhead; writes that grow beyond it are rejected"},
	PageKeys:             {"page_keys", 1000, 1, 100_000, "count", "maximum number of keys per page of a range read"},
	PageBytes:            {"page_bytes", 1 * mib, 1 * kib, 8 * mib, "bytes", "maximum page size of a range read; one key is returned even if it is larger"},
	InboxRecords:         {"inbox_records", 150_000_000, 1, maxInboxRecords, "count", "maximum number of message records; at the limit, new messages are rejected and no record is evicted"},
	InboxBytes:           {"inbox_bytes", 64 * gib, 1 * mib, maxInboxBytes, "bytes", "quota for messages, results and dead letters, in memory and on disk, including overhead; new ones are rejected beyond it"},
	InboxConsumers:       {"inbox_consumers", 100_000, 1, 10_000_000, "count", "maximum number of consumers"},
	InboxEntities:        {"inbox_entities", 1_000_000, 1, 100_000_000, "count", "maximum number of entities tracked for message ordering"},
	InboxDeadLetters:     {"inbox_dead_letters", 100_000, 1, 100_000_000, "count", "maximum number of dead letters"},
	InboxResultBytes:     {"inbox_result_bytes", 1 * mib, 1 * kib, 4 * mib, "bytes", "maximum size of a message's result plus its transaction's response"},
	InboxPayloadBytes:    {"inbox_payload_bytes", 64 * kib, 0, inboxlimits.PayloadBytes, "bytes", "maximum payload stored in a dead letter; longer payloads are truncated"},
	InboxRetention:       {"inbox_retention_ms", 14 * day, 1 * second, 100 * 365 * day, "milliseconds", "default retention of finished messages; undeclared consumers follow a raise, but not a reduction"},
	HTTPRetention:        {"http_key_retention_ms", 1 * day, 1 * minute, 365 * day, "milliseconds", "retention of an HTTP Idempotency-Key and its response"},
	InboxLease:           {"inbox_lease_ms", 1 * minute, 1 * second, 30 * day, "milliseconds", "default duration of a message lease"},
	InboxLeaseMax:        {"inbox_lease_max_ms", 12 * hour, 1 * second, 30 * day, "milliseconds", "maximum duration of a message lease"},
	MaxClockSkew:         {"max_clock_skew_ms", 10 * minute, 1 * second, 12 * hour, "milliseconds", "maximum wall clock skew between nodes; safe retries of external side effects depend on it"},
	RequireTLS:           {"require_tls", 0, 0, 1, "0 or 1", "if true, nodes reject plaintext connections from clients and from each other"},
	OpenMetrics:          {"open_metrics", 1, 0, 1, "0 or 1", "if false, metrics require the monitor permission when authentication is enabled"},
	InboxMemoryBytes:     {"inbox_memory_bytes", 4 * gib, 1 * mib, 1024 * gib, "bytes", "quota for the part of inbox_bytes that stays in memory: unfinished and dead messages, and dead letters"},
	InboxConsumerRecords: {"inbox_consumer_records", 0, 0, maxInboxRecords, "count", "maximum number of message records of any one consumer; 0 for no separate limit"},
	InboxConsumerBytes:   {"inbox_consumer_bytes", 0, 0, maxInboxBytes, "bytes", "quota for any one consumer's part of inbox_bytes; 0 for no separate limit"},
	HTTPKeyRecords:       {"http_key_records", 50_000_000, 0, maxInboxRecords, "count", "maximum number of stored HTTP Idempotency-Keys, which also count against inbox_records; 0 for no separate limit"},
	HTTPKeyBytes:         {"http_key_bytes", 24 * gib, 0, maxInboxBytes, "bytes", "quota for the part of inbox_bytes that HTTP Idempotency-Keys and their responses use; 0 for no separate limit"},
	EphemeralKeys:        {"ephemeral_keys_per_client", 1000, 1, 10_000, "count", "maximum number of ephemeral keys of one client, including the locks that it holds or waits for"},
	MaxClientsPerUser:    {"max_clients_per_user", 0, 0, 16_000_000, "count", "maximum number of registered clients of any one authenticated user; 0 for no separate limit"},
}

// minLevel returns the feature level that introduced the setting.
func (s Setting) minLevel() atLevel {
	if s >= MaxClientsPerUser {
		return operatorLevel
	}
	if s >= InboxMemoryBytes {
		return archiveLevel
	}
	if s >= RequireTLS {
		return accessLevel
	}
	return 1
}

// MaxAt returns the highest value that the setting accepts at a feature level.
func (s Setting) MaxAt(level uint64) uint64 {
	if level < GenerationsLevel {
		switch s {
		case InboxRecords, InboxConsumerRecords, HTTPKeyRecords:
			return 1_000_000_000
		case InboxBytes, InboxConsumerBytes, HTTPKeyBytes:
			return 1024 * gib
		}
	}
	return settingInfos[s].Max
}

// Settings holds the value of every setting, indexed by Setting.
type Settings [numSettings]uint64

// DefaultSettings returns the default settings of a new cluster.
func DefaultSettings() (s Settings) {
	for i := range settingInfos {
		s[i] = settingInfos[i].Default
	}
	return s
}

// formatDefaults returns the values to assume for settings that an encoding omits.
func formatDefaults() Settings {
	s := DefaultSettings()
	s[InboxRecords] = 10_000_000
	s[InboxBytes] = 4 * gib
	return s
}

// preGenesisSettings returns the settings of an uninitialized state. Settings added after level 2
// have their defaults, so that the encoding omits them.
func preGenesisSettings() (s Settings) {
	defaults := formatDefaults()
	copy(s[InboxMemoryBytes:], defaults[InboxMemoryBytes:])
	return s
}

// SettingInfos returns the descriptions of all settings, indexed by Setting.
func SettingInfos() []SettingInfo { return append([]SettingInfo(nil), settingInfos[:]...) }

// SettingByName returns the setting with the given name, such as "max_key_bytes".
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

// ForGenesis returns a copy of s in which the settings added after feature level 1 are reset to
// their defaults, and the others are capped at their maxima for that level. The genesis entry
// is applied at level 1. See [Settings.AddedBetween] and
// [Settings.UncappedBetween].
func (s Settings) ForGenesis() Settings {
	for _, c := range s.AddedBetween(1, FeatureLevel) {
		s[c.Setting] = settingInfos[c.Setting].Default
	}
	return s.cappedAt(1)
}

// cappedAt lowers the values that only a later feature level accepts. Invalid values stay invalid.
func (s Settings) cappedAt(level uint64) Settings {
	for i, value := range s {
		if value <= settingInfos[i].Max {
			s[i] = min(value, Setting(i).MaxAt(level))
		}
	}
	return s
}

// AddedBetween returns the settings that have non-default values in s and were introduced at a
// feature level in the range (from, to]. The values are capped at their maxima for level to.
func (s Settings) AddedBetween(from, to uint64) (changes []Change) {
	for i, value := range s.cappedAt(to) {
		level := uint64(Setting(i).minLevel())
		added := from < level && level <= to
		if added && value != settingInfos[i].Default {
			changes = append(changes, Change{Setting(i), value})
		}
	}
	return changes
}

// UncappedBetween returns the changes that an upgrade from oldLevel to newLevel makes possible. The
// receiver holds the configured values, some of which oldLevel had capped. A setting whose current
// value is not that cap is omitted, because an operator chose that value.
func (s Settings) UncappedBetween(oldLevel, newLevel uint64, current Settings) (changes []Change) {
	for i, value := range s.cappedAt(newLevel) {
		oldMax := Setting(i).MaxAt(oldLevel)
		stillCapped := value > oldMax && current[i] == oldMax
		if stillCapped {
			changes = append(changes, Change{Setting(i), value})
		}
	}
	return changes
}

// SettingError reports an unknown setting or an invalid value.
type SettingError struct {
	Name, Reason string
}

func (e *SettingError) Error() string { return e.Name + " " + e.Reason }

// With returns a copy of s with the changes applied. It returns an error if the result is invalid
// at the highest feature level.
func (s Settings) With(changes ...Change) (Settings, *SettingError) {
	return s.withAt(FeatureLevel, changes)
}

func (s Settings) withAt(level uint64, changes []Change) (Settings, *SettingError) {
	for _, c := range changes {
		if c.Setting < 0 || c.Setting >= numSettings {
			return s, unknownSetting(c.Setting)
		}
		s[c.Setting] = c.Value
	}
	return s, s.checkAt(level)
}

func unknownSetting(s Setting) *SettingError {
	return &SettingError{fmt.Sprintf("setting %d", s), "is unknown"}
}

// check validates the settings of a genesis entry, which is applied at feature level 1.
func (s Settings) check() *SettingError { return s.checkAt(1) }

func (s Settings) checkAt(level uint64) *SettingError {
	for i, value := range s {
		info := settingInfos[i]
		limit := Setting(i).MaxAt(level)
		if value < info.Min || value > limit {
			return &SettingError{info.Name, fmt.Sprintf("is %d, must be %d to %d", value, info.Min, limit)}
		}
	}
	if s[ClientTTL] < s[ClientTTLMin] || s[ClientTTL] > s[ClientTTLMax] {
		reason := fmt.Sprintf("is %d, must be between client_ttl_min_ms (%d) and client_ttl_max_ms (%d)",
			s[ClientTTL], s[ClientTTLMin], s[ClientTTLMax])
		return &SettingError{settingInfos[ClientTTL].Name, reason}
	}
	if s[InboxLease] > s[InboxLeaseMax] {
		reason := fmt.Sprintf("is %d, must be at most inbox_lease_max_ms (%d)", s[InboxLease], s[InboxLeaseMax])
		return &SettingError{settingInfos[InboxLease].Name, reason}
	}
	return nil
}

func (s *Settings) limits() registry.Limits {
	return registry.Limits{
		MaxClients: s[MaxClients], MaxUserClients: s[MaxClientsPerUser], Window: s[Window],
		DefaultTTL: s[ClientTTL], MinTTL: s[ClientTTLMin], MaxTTL: s[ClientTTLMax],
		ClientResponseBytes: s[ClientAnswerBytes], TotalResponseBytes: s[TotalAnswerBytes],
		TombstoneRetention: s[TombstoneSpan], MaxTombstones: s[MaxTombstones],
	}
}

// inboxLimits returns the limits that every feature level has. [State.inboxLimitsFor] adds those of
// later levels.
func (s *Settings) inboxLimits() inbox.Limits {
	return inbox.Limits{
		Records: s[InboxRecords], Bytes: s[InboxBytes], Consumers: s[InboxConsumers], Entities: s[InboxEntities],
		Letters: s[InboxDeadLetters], ResultBytes: s[InboxResultBytes], PayloadBytes: s[InboxPayloadBytes],
		Retention: s[InboxRetention], HTTPRetention: s[HTTPRetention], Lease: s[InboxLease], MaxLease: s[InboxLeaseMax],
		MaxSkew: s[MaxClockSkew],
	}
}

func (s *Settings) append(b []byte) []byte {
	defaults := formatDefaults()
	return appendValues(b, s[:], defaults[:], numRequiredSettings)
}

// decodeSettings decodes settings. Every required setting must be present, so that the result never
// depends on a default compiled into one node.
func decodeSettings(r *canon.Reader) (s Settings) {
	s = formatDefaults()
	decodeValues(r, s[:], numRequiredSettings)
	return s
}

// appendValues appends the required values, followed by the optional values up to the last one that
// differs from its default. An unchanged optional setting therefore affects neither the encoding
// nor the digest, which lets versions with different sets of settings work together.
func appendValues(b []byte, values, defaults []uint64, required int) []byte {
	n := len(values)
	for n > required && values[n-1] == defaults[n-1] {
		n--
	}
	b = canon.AppendUint(b, uint64(n))
	for _, v := range values[:n] {
		b = canon.AppendUint(b, v)
	}
	return b
}

// decodeValues decodes the output of appendValues into values, which must already hold the
// defaults.
func decodeValues(r *canon.Reader, values []uint64, required int) {
	count := r.Uint()
	supported := uint64(required) <= count && count <= uint64(len(values))
	if r.Err() == nil && !supported {
		r.Fail(fmt.Errorf("found %d settings, but this version supports %d to %d", count, required, len(values)))
	}
	for i := range values[:min(count, uint64(len(values)))] {
		value := r.Uint()
		lastOptional := i >= required && uint64(i) == count-1
		isDefault := value == values[i]
		if lastOptional && isDefault { // appendValues would have omitted it.
			r.Fail(canon.ErrNotCanonical)
		}
		values[i] = value
	}
}
