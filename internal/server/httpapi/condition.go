package httpapi

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/kvonce/kvonce/internal/wire/problem"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// A key has two representations, raw bytes and JSON, with distinct entity tags. A tag is the mod
// revision followed by one of these suffixes.
const (
	rawForm  = ""
	jsonForm = "-json"
)

func (r *request) form() string {
	if r.asJSON {
		return jsonForm
	}
	return rawForm
}

func entityTag(revision uint64, form string) string {
	return `"` + strconv.FormatUint(revision, 10) + form + `"`
}

// condition is an HTTP precondition on a key's mod revision, which is 0 if the key does not exist.
// If the "among" field is true, the revision must be one of the listed revisions; otherwise it must
// not be. The zero value always holds.
type condition struct {
	among     bool
	revisions []uint64
}

func (c condition) holds(revision uint64) bool {
	return slices.Contains(c.revisions, revision) == c.among
}

// and returns a condition that holds when both c and d hold.
func (c condition) and(d condition) condition {
	switch {
	case c.among:
		return condition{true, slices.DeleteFunc(slices.Clone(c.revisions), func(n uint64) bool { return !d.holds(n) })}
	case d.among:
		return d.and(c)
	}
	return condition{false, slices.Concat(c.revisions, d.revisions)}
}

// txn builds a transaction that runs ops if the condition holds for key. Comparisons can only be
// combined with AND, so a condition with c.among set is inverted: the comparisons test that the key
// has none of the revisions, and ops go in the else branch.
func (c condition) txn(key []byte, ops ...*kvoncev1.Op) *kvoncev1.Txn {
	t := &kvoncev1.Txn{}
	for _, n := range c.revisions {
		t.Compares = append(t.Compares, &kvoncev1.Compare{Key: key, Relation: kvoncev1.Compare_NOT_EQUAL,
			Target: &kvoncev1.Compare_ModRevision{ModRevision: n}})
	}
	if c.among {
		t.ElseOps = ops
	} else {
		t.ThenOps = ops
	}
	return t
}

var (
	entityTags = regexp.MustCompile(`(W/)?"([^"]*)"`)
	tagList    = regexp.MustCompile(`^\s*(W/)?"[^"]*"(\s*,\s*(W/)?"[^"]*")*\s*$`)
)

// conditions parses If-Match and If-None-Match (RFC 9110, section 13). An entity tag can match only
// if its suffix is listed in the forms argument.
func (r *request) conditions(forms ...string) (match, none condition, p *problem.Details) {
	if match, p = r.condition("If-Match", forms); p != nil {
		return match, none, p
	}
	none, p = r.condition("If-None-Match", forms)
	return match, none, p
}

func (r *request) condition(header string, forms []string) (c condition, p *problem.Details) {
	isIfMatch := header == "If-Match"
	text := strings.Join(r.Header.Values(header), ", ")
	switch {
	case len(r.Header.Values(header)) == 0:
		return c, nil
	case strings.TrimSpace(text) == "*": // for If-Match, the key must exist; for If-None-Match, it must not exist
		return condition{!isIfMatch, []uint64{0}}, nil
	case !tagList.MatchString(text):
		return c, badRequest(`invalid %s value %s: must be * or quoted entity tags such as "17"`, header, text)
	}
	c.among = isIfMatch
	for _, tag := range entityTags.FindAllStringSubmatch(text, -1) {
		weak := tag[1] != ""
		if n, ok := revisionOf(tag[2], forms); ok && !(isIfMatch && weak) { // If-Match uses strong comparison
			c.revisions = append(c.revisions, n)
		}
	}
	return c, nil
}

// revisionOf returns the revision in an entity tag. It returns false for a tag that this API could
// not have issued, so such a tag matches nothing.
func revisionOf(tag string, forms []string) (uint64, bool) {
	for _, form := range forms {
		n, err := strconv.ParseUint(strings.TrimSuffix(tag, form), 10, 64)
		if err == nil && n > 0 && entityTag(n, form) == `"`+tag+`"` {
			return n, true
		}
	}
	return 0, false
}
