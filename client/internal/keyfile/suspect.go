package keyfile

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"
)

// artifacts are what tools print around a key or instead of one. Each pattern must match only text
// that [ordinary] rejects.
var artifacts = []struct {
	pattern func() *regexp.Regexp
	advice  string
}{
	{lazyPattern(`^ *\d+[)~#] |^\((empty .*|integer\) .*)$`),
		"looks like a formatted Redis reply; export with redis-cli --raw --scan"},
	{lazyPattern(`^(\(error\)|ERR|NOAUTH|NOPERM|WRONGPASS|WRONGTYPE|MOVED|ASK|LOADING|BUSY|CLUSTERDOWN|MASTERDOWN|DENIED|` +
		`ERROR:?|FATAL:|NOTICE:|WARNING:|Error:|Warning:|(SCAN|I/O) error:?|AUTH failed:|Could not connect|psql:\S*|mysql:|kvclient:) |^ERROR,"`),
		"looks like an error or warning from the export; fix its cause and export again"},
	{lazyPattern(`^(\(\d+ \pL+( affected)?\)$|\d+ rows? in set|COPY \d+$|Time: \d|[-+]{3,}$|\| |-\[ RECORD |\*{3,} \d)`),
		"looks like the frame or footer of a query result; export with psql -XAtq or mysql -NBr"},
	{lazyPattern(`^(\\N|NULL|null|\(nil\)|\(null\)|#N/A|#NAME\?|#[A-Z/0]+!|#{3,})$`),
		"stands for a missing value; export only the rows that have a key"},
	{lazyPattern(`^-?(\d+([.,]\d+)?[eE]\+\d+|\d[.,]\d+E-?\d\d|\d+\.00?)$`),
		"looks like a number that a spreadsheet reformatted; export the keys from their source as text"},
	{lazyPattern(`^(="|'\d+$|'.*'$)`),
		"looks like a formula or literal around a key; export the plain values"},
	{lazyPattern(`^([\[{] *($|["\[\]{}])|\[\d+(,|\]$))`),
		"looks like JSON; extract one key per line with jq -r"},
	{lazyPattern(`^\\\\?x([0-9a-f]{2})+$`),
		"looks like a PostgreSQL bytea; select it with convert_from or encode, to match the consumer's keys"},
}

var (
	columnName = lazyPattern(`^((?i:([a-z_ ]+[_ ]|(message|msg|event|idempotency)-?)?(id|key|uuid|guid|ref|reference|hash)s?)|` +
		`([A-Z]?[a-z]{2,})+(Id|ID|Key)|\?column\?)$`)
	// COPY and mysql double each backslash, so text with any other escape does not come from them.
	escaped     = lazyPattern(`^[^\\]*(\\[\\0bfnrtv][^\\]*)+$`)
	windowsPath = lazyPattern(`^[A-Za-z]:\\[^\\]`)
)

// lazyPattern compiles a pattern on its first use, because every run of kvclient would pay for it.
func lazyPattern(pattern string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(pattern) })
}

func suspect(text, advice string) error {
	return fmt.Errorf("%.60q %s, or use --raw if that is exactly the key", text, advice)
}

// CheckKey rejects a key that a program has probably misread from a file or a padded column.
func CheckKey(key string) error {
	switch {
	case strings.ContainsAny(key, "\r\n"):
		return errors.New("contains a line ending")
	case strings.Contains(key, "\ufeff"):
		return errors.New("contains a byte order mark")
	case strings.Contains(key, "\x00") || strings.Contains(key, "\ufffd"):
		return errors.New("contains NUL or U+FFFD, which suggests that it was read in the wrong encoding")
	case strings.TrimSpace(key) != key:
		return errors.New("starts or ends with white space")
	}
	return nil
}

// parseLine returns the key that a line stands for.
func parseLine(line string, first bool) (string, error) {
	if first && columnName().MatchString(strings.Trim(line, `"`)) {
		return "", suspect(line, fmt.Sprintf("looks like a header; use --column %.60q", strings.Trim(line, `"`)))
	}
	if ordinary(line) {
		return line, nil
	}
	if key, err := strconv.Unquote(line); err == nil && line[0] == '"' {
		// Quotation marks that kvclient would not have added can belong to the key, as in an ETag.
		needed := strings.HasPrefix(key, `"`) || strings.TrimSpace(key) != key || strings.ContainsFunc(key, unprintable)
		if needed && strconv.Quote(key) == line {
			return key, nil
		}
	}
	return line, cmp.Or(checkText(strings.ReplaceAll(line, "\t", " ")), checkValue(line), checkColumns(line))
}

func checkColumns(line string) error {
	switch {
	case strings.Contains(line, "\t"):
		return suspect(line, "has several columns; name one with --column, or keep one with cut -f "+
			"(to copy an inbox, use kvclient inbox export)")
	case strings.ContainsAny(line, ",;|"):
		return suspect(line, "looks like several columns; export one key per line, or name a CSV column with --column")
	case line[0] == '"':
		return suspect(line, "has quotation marks; export without them (redis-cli --raw, jq -r), or read CSV with --column")
	}
	return nil
}

// checkFormat recognizes files that are not lines of UTF-8. It does not suggest --raw, which would
// import garbage.
func checkFormat(text string) error {
	if err := checkArchive(text); err != nil {
		return err
	}
	switch {
	case strings.Contains(text, "\x00"):
		return errors.New("the file has NUL bytes, so it is binary, or UTF-16 without a byte order mark; save it as UTF-8 text")
	case !utf8.ValidString(text):
		return fmt.Errorf("%.60q is not UTF-8; convert the file, for example with iconv -f WINDOWS-1252 -t UTF-8", text)
	case strings.Contains(text, "\r"):
		return fmt.Errorf("%.60q has a stray carriage return; save the file with LF or CRLF line endings", text)
	}
	return nil
}

// checkArchive recognizes the start of a file whose lines cannot be keys, even with Options.Raw.
func checkArchive(text string) error {
	switch {
	case strings.HasPrefix(text, "\x1f\x8b"):
		return errors.New("the file is compressed with gzip; decompress it first")
	case strings.HasPrefix(text, "PK\x03\x04"), strings.HasPrefix(text, "\xd0\xcf\x11\xe0"):
		return errors.New("the file is an Excel workbook or a ZIP archive; save it as CSV UTF-8, or extract it")
	}
	return nil
}

func checkText(text string) error {
	if !strings.ContainsFunc(text, unprintable) {
		return nil
	}
	return cmp.Or(checkFormat(text), suspect(text, "has an invisible or replacement character; export the keys again as UTF-8"))
}

func unprintable(r rune) bool { return r == utf8.RuneError || !unicode.IsPrint(r) }

// checkValue rejects a line or cell that a tool has probably added or changed.
func checkValue(text string) error {
	if ordinary(text) {
		return nil
	}
	for _, a := range artifacts {
		if a.pattern().MatchString(text) {
			return suspect(text, a.advice)
		}
	}
	switch {
	case strings.TrimSpace(text) != text:
		return suspect(text, "starts or ends with a space; export without padding (psql -At, and cast char(n) to text)")
	case strings.Contains(text, `\`) && escaped().MatchString(text) && !windowsPath().MatchString(text):
		return suspect(text, "may have the backslash escapes of COPY or mysql; export with psql -At or mysql -NBr and import that with --raw")
	}
	return nil
}

// ordinary reports whether text, which is not empty, needs no checks. It spares nearly all keys the
// regular expressions.
func ordinary(text string) bool {
	for i := range len(text) {
		if !ordinaryBytes[text[i]] {
			return false
		}
	}
	number := strings.Contains(text, ".") && strings.Trim(text, "0123456789.E-") == ""
	return !number && text[0] != '-' && !strings.EqualFold(text, "null")
}

var ordinaryBytes = func() (set [256]bool) {
	for _, c := range "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_.:/@=%" {
		set[c] = true
	}
	return set
}()

// longNumbers detects that a spreadsheet, which keeps 15 digits, has replaced the rest with zeros.
// One key can end in zeros by chance, so only the whole file shows it.
type longNumbers struct {
	first  Key
	zeros  int
	intact bool
}

func (n *longNumbers) add(text string, line int) {
	const kept = 15
	if n.intact || len(text) <= kept || strings.ContainsFunc(text, func(r rune) bool { return r < '0' || r > '9' }) {
		return
	}
	n.first = cmp.Or(n.first, Key{Text: text, Line: line})
	n.zeros += len(text) - kept
	n.intact = text[0] == '0' || strings.Trim(text[kept:], "0") != ""
}

func (n *longNumbers) check() error {
	if n.intact || n.zeros < 6 { // six zeros occur by chance in one file in a million
		return nil
	}
	return fmt.Errorf("line %d: %w", n.first.Line, suspect(n.first.Text, "and all other long numbers have only zeros after 15 digits, "+
		"as if a spreadsheet rounded them; export the keys from their source as text"))
}
