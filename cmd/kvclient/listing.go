package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"strings"
	"unicode/utf8"
)

// The functions in this file print listings of any length in bounded memory.

// printLines prints each item at once, as tab-separated cells.
func printLines[T any](a *app, all iter.Seq2[T, error], row func(*T) []string) error {
	for x, err := range all {
		if err = cmp.Or(err, a.outputErr()); err != nil {
			return err
		}
		a.print(strings.Join(row(&x), "\t") + "\n")
	}
	return nil
}

// printTable prints the same text as app.table, for cells that have no control characters. It
// prints nothing until the listing is complete, because the last row can widen a column.
func printTable[T any](a *app, heading string, all iter.Seq2[T, error], row func(*T) []string) error {
	var rows spool
	defer rows.close()
	names := strings.Fields(heading)
	widths := make([]int, len(names)-1) // the last column is not padded
	add := func(cells []string) {
		for i := range widths {
			widths[i] = max(widths[i], utf8.RuneCountInString(cells[i]))
		}
		rows.WriteString(strings.Join(cells[:len(names)], "\t") + "\n")
		rows.spill(a)
	}
	add(names)
	for x, err := range all {
		if err != nil {
			return err
		}
		add(row(&x))
	}
	defer a.watchdog.Pause()()
	err := align(a.stdout, rows.reader(), widths)
	return cmp.Or(a.outputErr(), err)
}

// align copies tab-separated lines, and pads their cells to the given widths.
func align(w io.Writer, rows io.Reader, widths []int) error {
	in, out := bufio.NewReader(rows), bufio.NewWriter(w)
	for {
		line, err := in.ReadString('\n')
		if err == io.EOF {
			return out.Flush()
		} else if err != nil {
			return err
		}
		for _, width := range widths {
			var cell string
			cell, line, _ = strings.Cut(line, "\t")
			padding := strings.Repeat(" ", max(0, width-utf8.RuneCountInString(cell))+columnGap)
			_, _ = out.WriteString(cell + padding) // the next write repeats any error
		}
		if _, err := out.WriteString(line); err != nil {
			return err
		}
	}
}

// envelope describes the JSON object around a listing.
type envelope struct {
	name string // of the member that holds the array
	// others, if set, returns the object's other members.
	others func() fields
	// deferred spools the listing, so that nothing is printed until it is complete.
	deferred bool
}

// split returns the text before and after the elements of the array.
func (e envelope) split() (before, after string) {
	f := fields{}
	if e.others != nil {
		f = e.others()
	}
	f[e.name] = []fields{}
	b, _ := json.Marshal(f) // marshaling strings and numbers cannot fail
	start := fmt.Sprintf("%q:[", e.name)
	before, after, _ = strings.Cut(string(b), start)
	return before + start, after + "\n"
}

// printJSON prints the same text as app.json would for the whole object. A listing that fails
// prints nothing if it is short. Otherwise the object stays unclosed, so that no parser accepts it.
func printJSON[T, Object any](a *app, e envelope, all iter.Seq2[T, error], object func(*T) Object) error {
	var items spool
	defer items.close()
	var before, after, separator string
	flush := func() error {
		if before == "" {
			before, after = e.split()
			a.print(before)
		}
		return a.printSpool(&items)
	}
	for x, err := range all {
		if err != nil {
			return err
		}
		b, err := json.Marshal(object(&x))
		if err != nil {
			return err
		}
		items.WriteString(separator)
		items.Write(b)
		if separator = ","; e.deferred {
			items.spill(a)
		} else if items.Len() >= listBuffer {
			if err := flush(); err != nil {
				return err
			}
		}
	}
	if err := flush(); err != nil {
		return err
	}
	a.print(after)
	return nil
}
