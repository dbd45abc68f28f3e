package health

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/server/capacity"
	"github.com/kvonce/kvonce/internal/sys/typed"
)

const (
	// The window for quotas is short, because a small one can fill within half an hour. That for the
	// disk spans many snapshots and compactions.
	quotaTrendWindow = 6 * time.Minute
	diskTrendWindow  = 2 * time.Hour
	// The registry grows for one TTL whenever more short processes start. Even the shortest period of
	// this window lasts for the default TTL, so such growth does not count.
	registryTrendWindow = 16 * 5 * time.Minute

	// deploy/alerts.yaml has the same limits. The first leaves time to act before a weekend.
	fillingWithin  = 72 * time.Hour
	fullSoonWithin = 6 * time.Hour
	maxForecast    = 365 * 24 * time.Hour

	diskForecast = "disk"
)

// Forecast says when a quota or the disk will be full if its recent growth continues.
type Forecast struct {
	// Name is the name of a quota's setting, or "disk".
	Name   string
	FullIn time.Duration

	subject, remedy string
	// undersized reports that the resource cannot hold the messages of one retention period.
	undersized bool
}

// capacitySample is the input of the forecasts.
type capacitySample struct {
	used, projected []Quota
	entityRetention time.Duration // the longest of any consumer that has entities
	disk            DiskSpace
}

func longestEntityRetention(box *inbox.Inbox) (longest time.Duration) {
	box.Usages(func(k inbox.ConsumerKey, u inbox.Usage) bool {
		if u.Entities == 0 {
			return true
		}
		if c, ok := box.Consumer(k); ok {
			longest = max(longest, time.Duration(c.EntityRetention)*time.Millisecond)
		}
		return true
	})
	return longest
}

// growth describes a resource that is filling, in the resource's own unit.
type growth struct {
	perSecond float64
	free      float64
	// expected is how much will be added until expiry balances the growth, or infinite if unknown.
	expected float64
}

func (g growth) fullIn() (d time.Duration, fills bool) {
	if g.perSecond <= 0 || g.expected <= g.free || g.free/g.perSecond > maxForecast.Seconds() {
		return 0, false
	}
	return time.Duration(g.free / g.perSecond * float64(time.Second)), true
}

// forecaster holds the trend of each quota and of the disk.
type forecaster map[string]*trend

func (f forecaster) trend(name string) *trend {
	if f[name] == nil {
		f[name] = &trend{}
	}
	return f[name]
}

// update returns a forecast for each resource that is on course to fill within a year.
func (f forecaster) update(now sampleTime, s capacitySample) (list []Forecast) {
	growths := map[string]growth{}
	for _, q := range s.used {
		g := s.growthOf(q, f.trend(q.Name).add(now, q.Used, trendWindowOf(q)))
		growths[q.Name] = g
		if d, fills := g.fullIn(); fills && q.Used < q.Limit {
			list = append(list, Forecast{Name: q.Name, FullIn: d, remedy: q.remedy(),
				subject: fmt.Sprintf("%s (%d%% of %s used)", q.subject(), q.Percent(), q.amount(q.Limit))})
		}
	}
	if s.disk.Total == 0 {
		return list
	}
	free := float64(s.disk.Free - min(s.disk.Free, s.disk.Minimum))
	rate := f.trend(diskForecast).add(now, s.disk.Total-min(s.disk.Total, s.disk.Free), diskTrendWindow)
	d, fills := growth{rate, free, math.Inf(1)}.fullIn()
	records, bytes := growths[settingInfos[fsm.InboxRecords].Name], growths[settingInfos[fsm.InboxBytes].Name]
	byInbox, undersized := s.archiveGrowth(records, bytes, free).fullIn()
	if undersized && (!fills || byInbox < d) {
		d, fills = byInbox, true
	}
	if fills && !s.disk.Full {
		list = append(list, Forecast{Name: diskForecast, FullIn: d, undersized: undersized,
			subject: "the data directory's disk", remedy: "add space, or store less"})
	}
	return list
}

func trendWindowOf(q Quota) time.Duration {
	switch setting, _ := fsm.SettingByName(q.Name); setting {
	case fsm.MaxClients, fsm.MaxClientsPerUser, fsm.TotalAnswerBytes:
		return registryTrendWindow
	default:
		return quotaTrendWindow
	}
}

func (s capacitySample) growthOf(q Quota, perSecond float64) growth {
	limit := q.rejectsAt()
	g := growth{perSecond, float64(limit - min(limit, q.Used)), math.Inf(1)}
	if q.Percent() >= 90 { // Data from an earlier burst may expire too late to make room.
		return g
	}
	var level float64
	if q.Name == settingInfos[fsm.InboxEntities].Name {
		level = perSecond * s.entityRetention.Seconds()
		g.expected = level
	} else if i := slices.IndexFunc(s.projected, func(p Quota) bool { return p.Name == q.Name }); i >= 0 {
		level = float64(s.projected[i].Used)
	}
	// Usage far above the level comes from something that the recent rate does not explain.
	if used := float64(q.Used); level > used/3 {
		g.expected = max(0, level-used)
	}
	return g
}

// archiveGrowth estimates the disk space that the inbox takes until it levels off or reaches a
// quota. Unlike the disk's own trend, it is available within minutes.
func (s capacitySample) archiveGrowth(records, bytes growth, free float64) growth {
	if records.perSecond <= 0 || bytes.perSecond <= 0 {
		return growth{}
	}
	seconds := min(min(records.free, records.expected)/records.perSecond, min(bytes.free, bytes.expected)/bytes.perSecond)
	perSecond := capacity.Archive(records.perSecond, bytes.perSecond)
	return growth{perSecond, free, perSecond * seconds}
}

func forecastWarnings(forecasts []Forecast) (list []LimitWarning) {
	for _, f := range forecasts {
		w := LimitWarning{resource: f.Name, urgency: urgencyFilling, rank: f.FullIn.Seconds()}
		w.Warning = Warning{Name: f.Name + "_filling", Message: fmt.Sprintf(
			"at its recent growth, %s will be full in %s; %s", f.subject, typed.Roughly(f.FullIn), f.remedy)}
		if f.FullIn < fullSoonWithin {
			w.Name, w.urgency = f.Name+"_full_soon", urgencyFullSoon
		} else if f.FullIn >= fillingWithin && !f.undersized {
			continue
		}
		if f.undersized {
			w.resource = archiveDisk
		}
		list = append(list, w)
	}
	return list
}
