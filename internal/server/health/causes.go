package health

import (
	"cmp"
	"slices"
	"strings"
)

// urgency orders the warnings of one cause. The most urgent one has the lowest value.
type urgency int

const (
	urgencyExhausted urgency = iota
	urgencyFullSoon
	urgencyNearLimit
	urgencyFilling
	urgencyProjected
)

// LimitWarning is a warning about a quota, or a forecast for the disk.
type LimitWarning struct {
	Warning
	// resource is the name of the quota, diskForecast or archiveDisk.
	resource string
	urgency  urgency
	// used reports that the warning is about current usage, rather than a prediction.
	used bool
	// rank orders warnings of equal urgency, lowest first.
	rank float64
}

const (
	inboxCause = "inbox"
	// archiveDisk is the disk as a resource, if it is the inbox that fills it.
	archiveDisk = "the disk"
)

// inboxParts maps each resource that finished messages fill to the part of the inbox that it limits.
var inboxParts = map[string]string{
	"inbox_records": inboxCause, "inbox_bytes": inboxCause, archiveDisk: inboxCause,
	"inbox_consumer_records": "consumer", "inbox_consumer_bytes": "consumer",
	"http_key_records": "http", "http_key_bytes": "http", "inbox_entities": "entities",
}

// causeOf names what a warning has in common with others. All predictions about the inbox follow
// from its rate of growth, but a part that is already near its own quota is a cause of its own.
func causeOf(w LimitWarning, all []LimitWarning) string {
	part, ok := inboxParts[w.resource]
	if !ok {
		return w.resource
	}
	if slices.ContainsFunc(all, func(o LimitWarning) bool { return o.used && inboxParts[o.resource] == part }) {
		return part
	}
	return inboxCause
}

// OnePerCause keeps the most urgent warning of each cause, and adds the other resources to its
// message.
func OnePerCause(all []LimitWarning) (list []Warning) {
	all = slices.SortedStableFunc(slices.Values(all), func(a, b LimitWarning) int {
		return cmp.Or(cmp.Compare(a.urgency, b.urgency), cmp.Compare(a.rank, b.rank))
	})
	var first []LimitWarning
	resources := map[string][]string{}
	for _, w := range all {
		cause := causeOf(w, all)
		if resources[cause] == nil {
			first = append(first, w)
		}
		if !slices.Contains(resources[cause], w.resource) {
			resources[cause] = append(resources[cause], w.resource)
		}
	}
	for _, w := range first {
		if others := resources[causeOf(w, all)][1:]; len(others) > 0 {
			w.Message += "; this also affects " + strings.Join(others, ", ")
		}
		list = append(list, w.Warning)
	}
	return list
}

// EveryWarning is the alternative to OnePerCause for metrics, where an alert may select any name.
func EveryWarning(all []LimitWarning) (list []Warning) {
	for _, w := range all {
		list = append(list, w.Warning)
	}
	return list
}
