package table

import "slices"

// Comparison collects named measurements of several systems, round by round.
type Comparison struct {
	Systems []string
	// Baseline is the system by which the others are divided, if it is one of Systems.
	Baseline string

	measurements []string // in the order of their first values
	values       map[cell]Series
}

type cell struct{ measurement, system string }

// Add records one round's value.
func (c *Comparison) Add(system, measurement string, value float64) {
	if c.values == nil {
		c.values = map[cell]Series{}
	}
	if !slices.Contains(c.measurements, measurement) {
		c.measurements = append(c.measurements, measurement)
	}
	at := cell{measurement, system}
	c.values[at] = append(c.values[at], value)
}

// Table has a row for each measurement, and a column for each system and each ratio.
func (c *Comparison) Table() *Table {
	header := append([]string{"Measurement"}, c.Systems...)
	for _, system := range c.dividends() {
		header = append(header, system+" / "+c.Baseline)
	}
	t := New(header...)
	for _, measurement := range c.measurements {
		t.Add(c.row(measurement)...)
	}
	return t
}

func (c *Comparison) row(measurement string) []string {
	of := func(system string) Series { return c.values[cell{measurement, system}] }
	row := []string{measurement}
	for _, system := range c.Systems {
		row = append(row, of(system).String())
	}
	for _, system := range c.dividends() {
		row = append(row, RatioOfMedians(of(system), of(c.Baseline)))
	}
	return row
}

// dividends returns the systems that are divided by the baseline.
func (c *Comparison) dividends() []string {
	baseline := slices.Index(c.Systems, c.Baseline)
	if baseline < 0 {
		return nil
	}
	return slices.Concat(c.Systems[:baseline], c.Systems[baseline+1:])
}
