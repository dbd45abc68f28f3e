package report

import (
	"fmt"

	"github.com/kvonce/kvonce/jepsen/history"
)

// row is one row of the timeline. It shows, for example, a node, a fault or a violation.
type row struct {
	Name string
	Bars []*bar
}

// bar is a time interval in a row. Class is its CSS class.
type bar struct {
	Class, Text string
	From, To    int64
	// Left, Width and Height are percentages of the row's size.
	Left, Width, Height float64

	term uint64
}

// Title returns the bar's tooltip text.
func (b *bar) Title() string { return fmt.Sprintf("%s, %s to %s", b.Text, clock(b.From), clock(b.To)) }

// chart accumulates the rows of a timeline.
type chart struct {
	rows []*row
	open map[string]*bar // the unfinished bar of each row
	end  int64
}

// columns is the number of time buckets in the traffic histograms.
const columns = 200

// timeline returns rows that show when each node was leader or down, when faults were active, the
// outcomes of operations over time, and the operations involved in each violation.
func timeline(r *Run, verdicts []verdictView) (rows []row) {
	c := &chart{open: map[string]*bar{}, end: lastTime(r)}
	for i := range int64(10) {
		c.row("").add(&bar{Class: "mark", Text: clock(i * c.end / 10), From: i * c.end / 10})
	}
	for _, node := range r.Nodes {
		c.row(node)
	}
	for _, e := range r.Events {
		c.event(e)
	}
	for name := range c.open {
		c.finish(name, c.end)
	}
	for _, o := range []history.Outcome{history.Applied, history.Unknown, history.Failed} {
		c.traffic(r.Operations, o)
	}
	for _, v := range verdicts {
		for _, x := range v.Shown {
			for _, op := range operations(r, x.Operations) {
				c.row(x.Name + " " + x.Kind).add(&bar{Class: "fail", Text: fmt.Sprint("#", op.ID), From: op.Start, To: max(op.Start, op.End)})
			}
		}
	}
	for _, l := range c.rows {
		for _, b := range l.Bars {
			b.Left, b.Width = 100*float64(b.From)/float64(c.end), 100*float64(b.To-b.From)/float64(c.end)
		}
		rows = append(rows, *l)
	}
	return rows
}

// lastTime returns the latest time of any operation or event in the run.
func lastTime(r *Run) int64 {
	end := int64(1)
	for _, op := range r.Operations {
		end = max(end, op.Start, op.End)
	}
	for _, e := range r.Events {
		end = max(end, e.At)
	}
	return end
}

// row returns the row with the given name, creating it if necessary.
func (c *chart) row(name string) *row {
	for _, l := range c.rows {
		if l.Name == name {
			return l
		}
	}
	c.rows = append(c.rows, &row{Name: name})
	return c.rows[len(c.rows)-1]
}

func (l *row) add(b *bar) { l.Bars = append(l.Bars, b) }

// begin ends the unfinished bar of the named row, if any, and starts bar b.
func (c *chart) begin(name string, at int64, b *bar) {
	c.finish(name, at)
	b.From = at
	c.open[name] = b
	c.row(name).add(b)
}

func (c *chart) finish(name string, at int64) {
	if b := c.open[name]; b != nil {
		b.To = at
		delete(c.open, name)
	}
}

func (c *chart) event(e history.Event) {
	switch e.Type {
	case history.Started:
		c.begin(e.Node, e.At, &bar{Class: "up"})
	case history.Exited:
		c.begin(e.Node, e.At, &bar{Class: "down", Text: "down"})
	case history.Leader:
		for name, b := range c.open {
			if b.Class == "leader" && b.term < e.Term {
				c.begin(name, e.At, &bar{Class: "up"})
			}
		}
		c.begin(e.Node, e.At, &bar{Class: "leader", Text: fmt.Sprint("term ", e.Term), term: e.Term})
	case history.Restored:
		c.row(e.Node).add(&bar{Class: "restored", Text: "snapshot restored", From: e.At, To: e.At})
	case history.FaultInjected:
		c.begin(e.Fault, e.At, &bar{Class: "injected", Text: e.Node})
	case history.FaultConfirmed:
		c.begin(e.Fault, e.At, &bar{Class: "confirmed", Text: e.Node})
	case history.FaultHealed:
		c.finish(e.Fault, e.At)
	}
}

// traffic adds a histogram of the operations with outcome o, by end time.
func (c *chart) traffic(ops []history.Operation, o history.Outcome) {
	var counts [columns]int
	total, peak := 0, 0
	for _, op := range ops {
		if op.Outcome == o {
			i := max(op.Start, op.End) * columns / (c.end + 1)
			counts[i]++
			total, peak = total+1, max(peak, counts[i])
		}
	}
	l := c.row(fmt.Sprintf("%d %s", total, o))
	for i, n := range counts {
		if n > 0 {
			from, to := int64(i)*c.end/columns, int64(i+1)*c.end/columns
			l.add(&bar{Class: string(o), Text: fmt.Sprint(n), From: from, To: to, Height: 100 * float64(n) / float64(peak)})
		}
	}
}
