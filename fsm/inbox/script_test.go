package inbox

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

var statusNames = map[Status]string{Processed: "processed", Duplicate: "duplicate", DuplicateResultGone: "duplicate, result gone",
	Conflict: "conflict", InProgressMessage: "in progress", StaleMessage: "stale", UncertainMessage: "uncertain", CompareFailed: "compare failed",
	Granted: "granted", Fenced: "fenced", NotExtended: "not extended", Abandoned: "abandoned", DeadMessage: "dead", Changed: "changed"}

var codeNames = map[Code]string{Invalid: "invalid", Full: "full", ResultTooLarge: "result too large",
	RetentionTooShort: "retention too short", SpanTooShort: "span too short", ClockBehind: "clock behind", NotFound: "not found",
	NotResolvable: "not resolvable", KeyTaken: "key taken", VersionChanged: "version changed"}

var stateNames = map[State]string{InProgress: "in progress", Completed: "completed", Released: "released", Uncertain: "uncertain",
	Stale: "stale", Dead: "dead"}

var kinds = map[string]Kind{"process": Process, "begin": Begin, "extend": Extend, "complete": Complete, "abandon": Abandon,
	"resolve": Resolve, "consumer": SetConsumer, "redrive": Redrive, "discard": Discard, "attach": Attach,
	"release": Release, "retry": Retry, "pause": Pause, "resume": Resume, "pause-all": PauseAll, "resume-all": ResumeAll,
	"stop": Stop, "unstop": Unstop, "correct": RetryCorrected}

// TestScripts runs the scripts in testdata/scripts; testdata/README.md describes their syntax. With
// -rewrite, it updates the expected output in the scripts.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		s := &script{b: New(), lim: testLimits(), at: Moment{Wall: 5000, EntryWall: 5000}, balance: 1000}
		datadriven.RunTest(t, path, s.run)
	})
}

// Every script must start with a comment that states the rule it tests.
func TestScriptsStartWithDescription(t *testing.T) {
	files, err := filepath.Glob("testdata/scripts/*.txt")
	require.NoError(t, err)
	require.Greater(t, len(files), 8)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Regexp(t, `^# [A-Z].*\.\n`, string(text), file)
	}
}

// script is the state of one script: an inbox, its clocks, and an account that its messages debit.
type script struct {
	b       *Inbox
	lim     *Limits
	at      Moment
	balance int
	version string // set by the look command
}

func (s *script) run(t *testing.T, td *datadriven.TestData) string {
	out := s.dispatch(t, td)
	checkInvariants(t, s.b)
	return out
}

func (s *script) dispatch(t *testing.T, td *datadriven.TestData) string {
	switch td.Cmd {
	case "limits":
		return s.limits(t, td)
	case "tick", "outage", "leader":
		return s.advanceTime(t, td)
	case "track-failures":
		s.lim.TrackFailures = true
		return "ok\n"
	case "level-4":
		s.lim.TrackFailures, s.lim.TrackLeases = true, true
		return "ok\n"
	case "look":
		return s.look(t, td)
	case "state":
		return s.state()
	case "snapshot":
		s.b = reload(t, s.b)
		return "restored\n"
	}
	kind, ok := kinds[td.Cmd]
	require.True(t, ok, "%s: unknown command %q", td.Pos, td.Cmd)
	return s.call(t, td, kind)
}

// look remembers the version of a message, or of a dead letter if the command names its content,
// and prints whether that differs from the version that it remembered before.
func (s *script) look(t *testing.T, td *datadriven.TestData) string {
	c, _, _, _ := s.args(t, td, Discard)
	r, _ := s.b.Get(c.Key)
	stop, _ := s.b.Stopped(c.Key)
	previous := s.version
	s.version = MessageVersion(r, stop)
	if c.Fingerprint != "" {
		d, ok := s.b.DeadLetter(c.Key, c.Fingerprint)
		require.True(t, ok, td.Pos)
		s.version = d.Version()
	}
	if s.version == previous {
		return "same version\n"
	}
	return "new version\n"
}

// call repeats a call the requested number of times, and prints each response that differs from the
// previous one.
func (s *script) call(t *testing.T, td *datadriven.TestData, kind Kind) string {
	c, e, times, debit := s.args(t, td, kind)
	var out, last string
	for range times {
		s.at.Index++
		d, ran := apply(s.b, s.at, s.lim, c, e)
		if ran {
			s.balance -= debit
		}
		line := formatDecision(&d)
		if ran {
			line += " RAN"
		}
		if debit != 0 {
			line += fmt.Sprintf(" balance=%d", s.balance)
		}
		if line != last {
			out, last = out+line+"\n", line
		}
	}
	return out
}

func (s *script) args(t *testing.T, td *datadriven.TestData, kind Kind) (c *Call, e effect, times, debit int) {
	c = &Call{Kind: kind, Key: Key{ConsumerKey{Name: "payments"}, ""}, Declared: kind == SetConsumer}
	if !kind.namesConsumer() {
		c.Name = ""
	}
	numbers := map[string]*uint64{"fence": &c.Fence, "lease": &c.Lease, "span": &c.IdempotencyWindow, "sequence": &c.Sequence, "length": &c.PayloadBytes,
		"retention": &c.Periods.Retention, "results": &c.Periods.ResultRetention, "horizon": &c.Periods.Horizon, "entities": &c.Periods.EntityRetention}
	texts := map[string]*string{"consumer": &c.Name, "key": &c.Message, "content": &c.Fingerprint, "entity": &c.Entity, "id": &c.Correlation,
		"reason": &c.Reason, "new": &c.NewMessage, "request": &c.RedriveKey, "answer": &e.response, "to": &c.NewFingerprint}
	flags := map[string]*bool{"external": &c.External, "record": &c.RecordFailed, "not-sent": &c.NotSent, "give-up": &c.GiveUp, "fails": &e.fails,
		"alone": &c.Alone}
	times = 1
	for _, arg := range td.CmdArgs {
		value := strings.Join(arg.Vals, ",")
		switch {
		case numbers[arg.Key] != nil:
			*numbers[arg.Key] = uint64(number(t, value))
		case texts[arg.Key] != nil:
			*texts[arg.Key] = value
		case flags[arg.Key] != nil:
			*flags[arg.Key] = true
		case arg.Key == "worker":
			copy(c.Owner[:], value)
		case arg.Key == "result":
			c.Result = []byte(value)
		case arg.Key == "payload":
			c.Payload, c.PayloadBytes = []byte(value), uint64(len(value))
		case arg.Key == "times":
			times = number(t, value)
		case arg.Key == "debit":
			debit = number(t, value)
		case arg.Key == "if-unchanged":
			c.IfVersion = s.version
		case arg.Key == "undeclared":
			c.Declared = false
		case arg.Key == "verdict":
			c.Verdict = map[string]Verdict{"applied": WasApplied, "not-applied": WasNotApplied, "dead": GivenUp}[value]
		default:
			t.Fatalf("%s: unknown argument %q", td.Pos, arg.Key)
		}
	}
	return c, e, times, debit
}

func number(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(text)
	require.NoError(t, err)
	return n
}

func (s *script) limits(t *testing.T, td *datadriven.TestData) string {
	fields := map[string]*uint64{"records": &s.lim.Records, "bytes": &s.lim.Bytes, "consumers": &s.lim.Consumers, "entities": &s.lim.Entities,
		"letters": &s.lim.Letters, "result-bytes": &s.lim.ResultBytes, "retention": &s.lim.Retention, "max-lease": &s.lim.MaxLease}
	for _, arg := range td.CmdArgs {
		require.Contains(t, fields, arg.Key, td.Pos)
		*fields[arg.Key] = uint64(number(t, arg.Vals[0]))
	}
	return "ok\n"
}

// advanceTime runs a clock command and then removes expired items. "tick +N" advances all clocks.
// "outage +N" advances only wall time. "leader +N" and "leader -N" switch to a leader whose clock
// differs from the previous one by N.
func (s *script) advanceTime(t *testing.T, td *datadriven.TestData) string {
	by := number(t, td.CmdArgs[0].Key)
	s.at.EntryWall += uint64(by)
	if td.Cmd == "tick" {
		s.at.Time += uint64(by)
	}
	s.at.Wall = max(s.at.Wall, s.at.EntryWall)
	budget := 100
	if td.HasArg("budget") {
		td.ScanArgs(t, "budget", &budget)
	}
	out := fmt.Sprintf("time=%d wall=%d", s.at.Time, s.at.EntryWall)
	if n := removeDue(s.b, s.at.Time, budget); n > 0 {
		out += fmt.Sprintf(" due=%d", n)
	}
	return out + "\n"
}

// formatDecision formats the relevant fields of a decision as script output.
func formatDecision(d *Decision) string {
	if p := d.Problem; p != nil {
		return strings.TrimSuffix(fmt.Sprintf("refused: %s: %s limit=%d", codeNames[p.Code], p.Detail, p.Limit), " limit=0")
	}
	a := &d.Response
	out := statusNames[a.Status]
	for _, f := range []struct {
		name  string
		value uint64
	}{{"fence", a.Fence}, {"until", a.Until}, {"attempt", a.Attempts}, {"failures", a.Failures},
		{"lost", a.LostGrants}, {"crashes", a.Crashes}} {
		if f.value != 0 {
			out += fmt.Sprintf(" %s=%d", f.name, f.value)
		}
	}
	if len(a.Result) > 0 {
		out += " result=" + string(a.Result)
	}
	if len(d.Stored) > 0 {
		out += " answer=" + string(d.Stored)
	}
	if a.Downstream != "" {
		out += " downstream=" + a.Downstream[:12] + ".."
	}
	if a.PayloadBytes > 0 {
		out += fmt.Sprintf(" payload=%s (%d)", a.Payload, a.PayloadBytes)
	}
	if a.MaybeSent {
		out += " maybe-sent"
	}
	if a.SameSequence {
		out += " same-sequence"
	}
	if a.Stopped {
		out += " stopped"
	}
	if a.WantsPayload {
		out += " wants the payload"
	}
	return out
}

// state formats the full contents of the inbox.
func (s *script) state() string {
	var b strings.Builder
	fmt.Fprintf(&b, "time=%d fence=%d bytes=%d\n", s.at.Time, s.b.fence, s.b.bytes)
	s.b.consumers.Scan(func(c *Consumer) bool {
		fmt.Fprintf(&b, "consumer %s retention=%d results=%d horizon=%d entities=%d declared=%v\n", c.Name, c.Retention, c.ResultRetention, c.Horizon, c.EntityRetention, c.Declared)
		return true
	})
	for _, r := range s.b.sortedRecords(true) {
		fmt.Fprintf(&b, "message %s of %s: %s since=%d fence=%d", r.Message, r.Name, stateNames[r.State], r.Since, r.Fence)
		if r.External {
			fmt.Fprintf(&b, " external span=%d from=%d wall=%d maybe-sent=%v", r.IdempotencyWindow, r.FirstTime, r.FirstWall, r.MaybeSent)
		}
		if r.Failures > 0 {
			fmt.Fprintf(&b, " failures=%d error=%q", r.Failures, r.LastError)
		}
		if r.LostGrants > 0 {
			fmt.Fprintf(&b, " lost=%d crashes=%d", r.LostGrants, r.Crashes)
		}
		fmt.Fprintln(&b)
	}
	s.b.entities.Scan(func(e *Entity) bool {
		fmt.Fprintf(&b, "entity %s: %d by %s since=%d\n", e.Entity, e.Sequence, e.Message, e.Since)
		return true
	})
	s.b.letters.Scan(func(d *DeadLetter) bool {
		reason := map[Reason]string{ReasonConflict: "conflict", ReasonRejected: "rejected", ReasonResolved: "resolved"}[d.Reason]
		if d.Retried {
			reason += " and retried"
		}
		if d.ReplacedBy != "" {
			reason += " and replaced by " + d.ReplacedBy
		}
		fmt.Fprintf(&b, "dead letter %s: %s, %q under the key of %q, %d times from %d to %d, payload %q of %d, %q, redriven as %q\n",
			d.Message, reason, d.Fingerprint, d.Original, d.Count, d.First, d.Last, d.Payload, d.PayloadBytes, d.Text, d.Redriven)
		return true
	})
	s.b.stops.Scan(func(stop *StopRecord) bool {
		fmt.Fprintf(&b, "stop %s: %q since=%d\n", stop.Message, stop.Reason, stop.Since)
		return true
	})
	return b.String()
}
