package keyfile

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

const (
	maxTitles = 50      // the lines in which to look for the header
	maxRow    = 4 << 20 // other columns can hold message bodies
)

// table is the part of a CSV file below its header.
type table struct {
	rows                     *csv.Reader
	budget                   rowBudget
	headerLine, width, index int
}

// rowBudget keeps an unclosed quotation mark from loading the rest of the file into memory.
type rowBudget struct {
	r    io.Reader
	used int
}

func (b *rowBudget) Read(p []byte) (int, error) {
	if b.used > maxRow {
		return 0, fmt.Errorf("the row exceeds %d bytes; close its quotation marks, or export only the key column", maxRow)
	}
	n, err := b.r.Read(p)
	b.used += n
	return n, err
}

// nextCell returns the key cell of the next row that is not empty.
func (p *parser) nextCell() (string, error) {
	if p.table == nil {
		if err := p.findHeader(); err != nil {
			return "", err
		}
	}
	row, err := p.nextRow()
	for err == nil && filled(row) == 0 {
		row, err = p.nextRow()
	}
	if err != nil {
		return "", err
	}
	if len(row) != p.table.width {
		return "", fmt.Errorf("the number of cells is %d, but %d in the header; "+
			"remove the row if it is a footer, or quote the cells that contain %q", len(row), p.table.width, p.table.rows.Comma)
	}
	switch cell := strings.Clone(row[p.table.index]); { // The cell would keep its whole row in memory.
	case cell == "":
		return "", fmt.Errorf("column %q is empty; fill in the key, or remove the row", p.Column)
	case strings.Contains(cell, "\n"): // encoding/csv turns CRLF into LF, so not even Raw is exact
		return "", fmt.Errorf(`%.60q contains a line break; remove it, or list the key as "a\nb" in a file without --column`, cell)
	case p.Raw:
		return cell, nil
	case cell == p.Column:
		return "", suspect(cell, "repeats the header; remove the row")
	case strings.EqualFold(cell, "total"), strings.EqualFold(cell, "grand total"):
		return "", suspect(cell, "looks like a row of totals; remove the row")
	default:
		return cell, cmp.Or(checkText(cell), checkValue(cell))
	}
}

func (p *parser) nextRow() ([]string, error) {
	t := p.table
	t.budget.used = 0
	row, err := t.rows.Read()
	if bad, ok := errors.AsType[*csv.ParseError](err); ok {
		p.line = t.headerLine + bad.StartLine
		return nil, fmt.Errorf("invalid CSV: %w; enclose the cell in quotation marks, and double those inside it", bad.Err)
	}
	if p.line++; len(row) > 0 {
		line, _ := t.rows.FieldPos(0)
		p.line = t.headerLine + line
	}
	return row, err
}

// findHeader reads up to the first line that has the column. That line determines the separator.
func (p *parser) findHeader() error {
	var titles []Key
	for separators := ",;\t"; len(titles) < maxTitles; {
		line, err := p.nextLine()
		if err == io.EOF && len(titles) > 0 {
			break
		} else if err != nil {
			return err
		}
		if strings.Contains(line, "\r") { // With CR line endings, the whole file would pass as a header.
			return checkFormat(line)
		}
		if s, ok := strings.CutPrefix(strings.Trim(line, `"`), "sep="); ok && len(s) == 1 && p.line == 1 {
			separators = s
			continue
		}
		for _, separator := range separators {
			if header := split(line, separator); slices.Contains(header, p.Column) {
				return p.openTable(header, separator, titles)
			}
		}
		titles = append(titles, Key{Text: line, Line: p.line})
	}
	p.line = titles[0].Line
	return cmp.Or(checkFormat(titles[0].Text), fmt.Errorf("no CSV header has the column %q, and the file starts with %.200q; "+
		"give --column the exact name, or export CSV with a header (psql --csv)", p.Column, titles[0].Text))
}

func (p *parser) openTable(header []string, separator rune, titles []Key) error {
	t := &table{budget: rowBudget{r: p.in}, headerLine: p.line, width: len(header), index: slices.Index(header, p.Column)}
	if slices.Contains(header[t.index+1:], p.Column) {
		return fmt.Errorf("the header has more than one column %q; rename the others", p.Column)
	}
	// Sorting a file moves its header down, and skipping the rows above it would lose their keys.
	for _, title := range titles {
		row := split(title.Text, separator)
		if len(row) == t.width && row[t.index] != "" && (filled(row) > 1 || !strings.Contains(row[t.index], " ")) {
			p.line = title.Line
			return fmt.Errorf("%.60q could be data, but the header is on line %d; make the header the first line", title.Text, t.headerLine)
		}
	}
	t.rows = csv.NewReader(&t.budget)
	t.rows.Comma, t.rows.FieldsPerRecord, t.rows.ReuseRecord = separator, -1, true
	p.table = t
	return nil
}

// split returns the cells of one line, or nil if it is not CSV with that separator.
func split(line string, separator rune) []string {
	r := csv.NewReader(strings.NewReader(line))
	r.Comma = separator
	if row, err := r.Read(); err == nil {
		return row
	}
	return nil
}

// filled counts the cells that are not empty.
func filled(row []string) (n int) {
	for _, cell := range row {
		if cell != "" {
			n++
		}
	}
	return n
}
