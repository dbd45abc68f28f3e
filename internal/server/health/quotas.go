package health

import (
	"fmt"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/state/inboxlimits"
)

// Quota describes one cluster-wide limit and how much of it is in use. A Limit of 0 means that the
// quota is disabled.
type Quota struct {
	// Name is the name of the setting.
	Name string
	Usage
	// Consumer is the name of the consumer with the highest usage. It is set only for per-consumer
	// quotas.
	Consumer string
	// User is the user with the highest usage. It is set only for per-user quotas.
	User string
	// holder is set only if each consumer is limited to a share of the quota.
	holder holder
}

// rejectsAt returns the usage at which the first requests are rejected; see [inbox.Limits.Shares].
func (q Quota) rejectsAt() uint64 {
	others := q.Used - min(q.Used, q.holder.used)
	if q.holder.used == 0 || others >= q.Limit {
		return q.Limit
	}
	return others + inboxlimits.Share(q.Limit-others)
}

func (q Quota) consequence() string {
	if at := q.rejectsAt(); max(at, q.Used) < q.Limit {
		return fmt.Sprintf("at %d%%, consumer %.128q has used its share, and its requests are rejected",
			Usage{at, q.Limit}.Percent(), q.holder.name)
	}
	return "at the limit, requests are rejected"
}

func (q Quota) subject() string {
	if q.User != "" {
		return fmt.Sprintf("quota %s of user %q", q.Name, q.User)
	}
	if q.Consumer == "" {
		return "quota " + q.Name
	}
	return fmt.Sprintf("quota %s of consumer %.128q", q.Name, q.Consumer)
}

// quotaList builds a list of quotas, taking their limits from the settings of one state.
type quotaList struct {
	limits fsm.Settings
	quotas []Quota
}

var settingInfos = fsm.SettingInfos()

func (l *quotaList) add(setting fsm.Setting, used uint64, consumer string) {
	l.quotas = append(l.quotas, Quota{Name: settingInfos[setting].Name, Usage: Usage{used, l.limits[setting]}, Consumer: consumer})
}

// addShares adds the quotas that keep one caller from filling the inbox.
func (l *quotaList) addShares(http inboxSize, largest largestConsumers) {
	l.add(fsm.HTTPKeyRecords, http.records, "")
	l.add(fsm.HTTPKeyBytes, http.bytes, "")
	l.add(fsm.InboxConsumerRecords, largest.records, largest.byRecords)
	l.add(fsm.InboxConsumerBytes, largest.bytes, largest.byBytes)
}

// usedQuotas returns the current usage of every cluster-wide limit that can cause requests to be
// rejected.
func usedQuotas(view *fsm.State, largest largestConsumers) []Quota {
	registry, box, l := view.Registry(), view.Inbox(), quotaList{limits: view.Settings()}
	stats := box.Stats()
	addShared := func(setting fsm.Setting, used uint64, h holder) {
		if l.add(setting, used, ""); view.HasShares() {
			l.quotas[len(l.quotas)-1].holder = h
		}
	}
	l.add(fsm.KeySpaceBytes, view.KeySpaceBytes(), "")
	l.add(fsm.MaxClients, uint64(registry.Clients()), "")
	l.add(fsm.TotalAnswerBytes, registry.ResponseBytes(), "")
	l.add(fsm.InboxRecords, stats.Records, "")
	l.add(fsm.InboxBytes, stats.Bytes, "")
	l.add(fsm.InboxConsumers, stats.Consumers, "")
	addShared(fsm.InboxEntities, stats.Entities, largest.entities)
	addShared(fsm.InboxDeadLetters, stats.Letters, largest.letters)
	addShared(fsm.InboxMemoryBytes, box.MemoryBytes(), largest.memory)
	l.addShares(sizeOf(box.ScopeUsage(inbox.ScopeHTTP)), largest)
	if limit := l.limits[fsm.MaxClientsPerUser]; limit > 0 {
		user, clients := registry.LargestUser()
		l.quotas = append(l.quotas, Quota{Name: settingInfos[fsm.MaxClientsPerUser].Name, Usage: Usage{clients, limit}, User: user})
	}
	return l.quotas
}

// projectedQuotas returns the quotas that depend on retention, with their projected usage instead
// of their current usage.
func projectedQuotas(view *fsm.State, p projection) []Quota {
	l := quotaList{limits: view.Settings()}
	l.add(fsm.InboxRecords, p.total.records, "")
	l.add(fsm.InboxBytes, p.total.bytes, "")
	l.addShares(p.http, p.largest)
	return l.quotas
}

func (q Quota) amount(n uint64) string { return capacity.Amount(q.Name, float64(n)) }

// IsPlanned reports whether "kvclient capacity --apply" can raise the named quota.
func IsPlanned(quota string) bool {
	_, ok := inboxParts[quota]
	return ok
}

// remedy says how to get more of the quota.
func (q Quota) remedy() string {
	if IsPlanned(q.Name) {
		return "raise the quotas as far as the nodes allow with 'kvclient capacity --apply', " +
			"or shorten the retention as far as the broker's redelivery horizon allows"
	}
	return "free space, or raise it with 'kvclient settings set' if memory and disk allow"
}

func quotaWarnings(used []Quota) (list []LimitWarning) {
	for _, q := range used {
		if q.Percent() < QuotaWarningPercent {
			continue
		}
		w := LimitWarning{resource: q.Name, urgency: urgencyNearLimit, used: true, rank: -float64(q.Percent())}
		w.Warning = Warning{Name: q.Name, Exhausted: q.Used >= q.Limit, Message: fmt.Sprintf(
			"%s is %d%% used (%s of %s); %s; %s",
			q.subject(), q.Percent(), q.amount(q.Used), q.amount(q.Limit), q.consequence(), q.remedy())}
		if w.Exhausted {
			w.urgency = urgencyExhausted
		}
		list = append(list, w)
	}
	return list
}

func projectionWarnings(projected []Quota) (list []LimitWarning) {
	for _, q := range projected {
		if q.Limit == 0 || q.Used <= q.Limit {
			continue
		}
		w := LimitWarning{resource: q.Name, urgency: urgencyProjected, rank: float64(q.Limit) / float64(q.Used)}
		w.Warning = Warning{Name: q.Name + "_projected", Message: fmt.Sprintf(
			"if the rate of the last minutes continues, it will exceed %s (about %s of %s); %s",
			q.subject(), capacity.Amount(q.Name, capacity.RoundUp(float64(q.Used))), q.amount(q.Limit), q.remedy())}
		list = append(list, w)
	}
	return list
}
