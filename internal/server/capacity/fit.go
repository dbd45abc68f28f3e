package capacity

import (
	"math"
	"time"

	"github.com/kvonce/kvonce/fsm"
)

// BenchmarkConsumer is the consumer of "kvclient bench inbox". Its records are small and expire in
// a minute, so they must not count as a sample of the cluster's workload.
const BenchmarkConsumer = "kvclient bench"

// JobRetention is how long "kvclient once" retains a job's keys, unless a retention was declared.
const JobRetention = 3650 * day

const (
	// diskReserve is the fixed part of the free space below which a node warns.
	diskReserve = 512 << 20
	// These are the parts of a node's spare memory and disk space that unused quotas for resident
	// data may claim. The default quotas exceed most machines, and would leave nothing for messages.
	residentMemoryShare, residentDiskShare = 0.9, 0.5

	day = 24 * time.Hour
)

// Member is what one node can use, in bytes.
type Member struct {
	ID string
	// Memory is the node's memory limit. Disk is the free space, plus what its data and backups take.
	Memory, Disk float64
	// RecordDisk is the measured size of an archived record, or 0 if the archive is too small to tell.
	RecordDisk float64
	// BackupFiles and BackupRetention describe the scheduled and the continuous backup, as far as
	// they are on the same disk.
	BackupFiles     float64
	BackupRetention time.Duration
}

// backupCopies returns how many times the local backups hold the archive and the resident data.
func (m Member) backupCopies() (archive, resident float64) {
	if m.BackupRetention == 0 {
		return m.BackupFiles, m.BackupFiles
	}
	// The daily bases share the archive's parts, and the old parts stay while new ones are written.
	return m.BackupFiles + 2, m.BackupFiles + math.Ceil(m.BackupRetention.Hours()/24) + 2
}

// Cluster is the hardware and the configuration that a workload must fit.
type Cluster struct {
	Members  []Member
	Settings fsm.Settings
	Level    uint64
	// ResidentQuotas reserves space for the quotas on resident data, and not only for
	// Workload.ResidentBytes.
	ResidentQuotas bool
}

// Need is what a member needs once the quotas of a plan are full, in bytes.
type Need struct {
	Memory, Disk float64
	// Resident is the resident data that Memory and Disk allow for.
	Resident float64
	// CatchUp and Backups are parts of Disk.
	CatchUp, Backups float64
}

// Need returns what a member needs for a workload.
func (c Cluster) Need(m Member, w Workload) Need {
	p := w.Plan()
	resident := max(float64(w.ResidentBytes), c.residentReserve(m, w)) + entityBytes*p.Quota(fsm.InboxEntities)
	archive := p.Quota(fsm.InboxRecords) * max(p.recordDisk, m.RecordDisk)
	archives, residents := m.backupCopies()
	backups := archives*archive + residents*resident
	if m.BackupRetention > 0 {
		log := w.PerSecond*w.recordBytes() + w.HTTPPerSecond*w.httpRecordBytes()
		backups += log * (m.BackupRetention + day).Seconds()
	}
	// A follower that catches up keeps its old archive until it has received the leader's.
	return Need{Resident: resident, CatchUp: archive, Backups: backups,
		Memory: Memory(p.Quota(fsm.InboxRecords), resident), Disk: Disk(2*archive, resident) + diskReserve + backups}
}

// ResidentQuota returns the resident data that the quotas allow, apart from planned entities.
func (c Cluster) ResidentQuota(w Workload) float64 {
	total := float64(c.Settings[fsm.KeySpaceBytes] + c.Settings[fsm.InboxMemoryBytes] + c.Settings[fsm.TotalAnswerBytes])
	total += ClientBytes*float64(c.Settings[fsm.MaxClients]) + TombstoneBytes*float64(c.Settings[fsm.MaxTombstones])
	if w.Entities == 0 {
		total += entityBytes * float64(c.Settings[fsm.InboxEntities])
	}
	return total
}

// ProcessRate returns how many short processes per second can write through an SDK. Each of them
// stays registered for the default TTL. With a limit for each user, this is the rate of one user.
func (c Cluster) ProcessRate() float64 {
	const msPerSecond = 1000
	return msPerSecond * float64(c.Settings[c.ClientLimit()]) / float64(c.Settings[fsm.ClientTTL])
}

// ClientLimit returns the lower of the two quotas for a user's registrations.
func (c Cluster) ClientLimit() fsm.Setting {
	if perUser := c.Settings[fsm.MaxClientsPerUser]; perUser > 0 && perUser < c.Settings[fsm.MaxClients] {
		return fsm.MaxClientsPerUser
	}
	return fsm.MaxClients
}

func (c Cluster) residentReserve(m Member, w Workload) float64 {
	if !c.ResidentQuotas {
		return 0
	}
	_, copies := m.backupCopies()
	return min(c.ResidentQuota(w), residentMemoryShare*(m.Memory-baseMemory)/residentMemory,
		residentDiskShare*(m.Disk-baseDisk-diskReserve)/(residentDisk+copies))
}

// Limit is the highest rate that a resource allows.
type Limit struct {
	Rate float64
	// Resource is "memory", "disk" or the name of a quota. Member is empty for a quota.
	Resource, Member string
}

func (l *Limit) lowerTo(other Limit) {
	if other.Rate < l.Rate {
		*l = other
	}
}

// Fit returns the highest rate whose quotas every member can hold when they are full. The at
// function returns the workload at a rate.
func (c Cluster) Fit(at func(rate float64) Workload) Limit {
	limit := Limit{Rate: math.Inf(1)}
	for _, m := range c.Members {
		limit.lowerTo(Limit{highestRate(func(r float64) bool { return c.Need(m, at(r)).Disk <= m.Disk }), "disk", m.ID})
		limit.lowerTo(Limit{highestRate(func(r float64) bool { return c.Need(m, at(r)).Memory <= m.Memory }), "memory", m.ID})
	}
	for _, s := range plannedQuotas {
		settable := func(r float64) bool { return at(r).Plan().Quota(s) <= float64(s.MaxAt(c.Level)) }
		limit.lowerTo(Limit{Rate: highestRate(settable), Resource: Name(s)})
	}
	return limit
}

// FirstQuota returns the quota that fills at the lowest rate.
func (c Cluster) FirstQuota(at func(rate float64) Workload) Limit {
	limit := Limit{Rate: math.Inf(1)}
	for _, s := range plannedQuotas {
		if quota := float64(c.Settings[s]); quota > 0 {
			limit.lowerTo(Limit{Rate: highestRate(func(r float64) bool { return at(r).Plan().Usage[s] <= quota }), Resource: Name(s)})
		}
	}
	return limit
}

// SafeBytes returns the highest inbox_bytes that fills before any disk does, even if the records are
// so large that they take their counted size. It also returns the member that limits it.
func (c Cluster) SafeBytes(w Workload) (quota float64, member string) {
	quota = math.Inf(1)
	for _, m := range c.Members {
		need := c.Need(m, w)
		backups, _ := m.backupCopies()
		// The space for all planned copies of the archive is available, including that for catching up.
		space := m.Disk - need.Disk + (2+backups)*need.CatchUp
		if fits := space / (1 + backups) / garbageAllowance; fits < quota {
			quota, member = fits, m.ID
		}
	}
	unit := byteUnit(quota)
	return math.Floor(quota/unit) * unit, member
}

// Raises returns the quotas that are too low for a plan, with their new values. A quota of 0 is
// unlimited, so it is never too low. No quota in bytes is raised above maxBytes.
func (c Cluster) Raises(p Plan, maxBytes float64) (changes []fsm.Change) {
	for _, s := range plannedQuotas {
		quota := p.Quota(s)
		if settingInfos[s].Unit == "bytes" {
			quota = min(quota, maxBytes)
		}
		if value := uint64(quota); c.Settings[s] > 0 && value > c.Settings[s] {
			changes = append(changes, fsm.Change{Setting: s, Value: value})
		}
	}
	return changes
}

// highestRate finds the highest rate that fits, or returns 0. If a rate fits, so must all lower ones.
func highestRate(fits func(rate float64) bool) float64 {
	low, high := 1e-9, 1e12
	if !fits(low) {
		return 0
	}
	for range 60 {
		if middle := math.Sqrt(low * high); fits(middle) {
			low = middle
		} else {
			high = middle
		}
	}
	return low
}

// RoundDown rounds n down to two significant digits.
func RoundDown(n float64) float64 {
	if n <= 0 {
		return 0
	}
	exponent := int(math.Floor(math.Log10(n))) - 1
	if exponent < 0 { // dividing avoids results such as 9.900000000000002
		return math.Floor(n*math.Pow10(-exponent)) / math.Pow10(-exponent)
	}
	return math.Floor(n/math.Pow10(exponent)) * math.Pow10(exponent)
}
