// Package accept implements HTTP content negotiation (RFC 9110, section 12.5).
package accept

import (
	"cmp"
	"mime"
	"slices"
	"strconv"
	"strings"
)

// preference is one element of an Accept header, in lower case. An element with wildcards has a
// lower specificity.
type preference struct {
	name        string
	quality     float64
	specificity int
}

// parse reads all values of a header and skips malformed elements.
func parse(header []string) (list []preference) {
	for element := range strings.SplitSeq(strings.Join(header, ","), ",") {
		name, parameters, err := mime.ParseMediaType(element)
		if err != nil {
			continue
		}
		w := preference{name: name, quality: 1, specificity: 2 - strings.Count(name, "*")}
		if q, err := strconv.ParseFloat(parameters["q"], 64); err == nil && q >= 0 && q < 1 {
			w.quality = q
		}
		list = append(list, w)
	}
	return list
}

// covers reports whether the preference matches a value that the server offers.
func (w *preference) covers(offer string) bool {
	kind, ranged := strings.CutSuffix(w.name, "*")
	return w.name == offer || w.name == "*/*" || (ranged && strings.HasPrefix(offer, kind))
}

// Type returns the offered media type that an Accept header prefers, or "" if none is acceptable.
// It ranks the offers by quality, then by specificity, then by position in the header, and then by
// argument order.
func Type(header []string, offers ...string) string {
	list := parse(header)
	type candidate struct {
		preference
		at    int
		offer string
	}
	var candidates []candidate
	for _, offer := range offers {
		best := candidate{at: -1}
		for i, w := range list {
			if w.covers(offer) && (best.at < 0 || w.specificity > best.specificity) {
				best = candidate{w, i, offer}
			}
		}
		if best.quality > 0 {
			candidates = append(candidates, best)
		}
	}
	if len(candidates) == 0 {
		return ""
	}
	return slices.MinFunc(candidates, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(b.quality, a.quality), cmp.Compare(b.specificity, a.specificity), cmp.Compare(a.at, b.at))
	}).offer
}

// Coding reports whether an Accept-Encoding header accepts a content coding. In contrast to the
// RFC, Coding accepts no coding if the header is missing.
func Coding(header []string, coding string) bool {
	return Type(header, strings.ToLower(coding)) != ""
}
