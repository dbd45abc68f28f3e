package main

import (
	"fmt"
	"html"
	"os"
	"strings"

	"go.etcd.io/etcd/api/v3/version"
)

// Chart geometry, in SVG units.
const (
	chartWidth   = 860
	headerHeight = 64
	pairHeight   = 56
	barHeight    = 18
	barsLeft     = 330
	longestBar   = 370
)

// chartLabels selects the rows for the chart.
var chartLabels = map[string]string{
	"writes, 1 in flight":                      "Writes, one at a time",
	"writes, 256 in flight":                    "Writes, 256 goroutines on 4 clients",
	"writes, 256 separate clients":             "Writes, 256 separate clients",
	"linearizable reads, 256 separate clients": "Linearizable reads, 256 separate clients",
	"failover, Go client, p95":                 "Failover after a process crash, p95",
}

func (r results) save(name string) error { return os.WriteFile(name, []byte(r.chart()), 0o644) }

// chart returns an SVG image with a pair of bars for each selected row.
func (r results) chart() string {
	var pairs strings.Builder
	y := headerHeight
	for _, l := range r.lines() {
		if label, ok := chartLabels[l.Name]; ok {
			drawPair(&pairs, y, label, l)
			y += pairHeight
		}
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" role="img"
 aria-label="kvonce compared with etcd" font-family="system-ui, sans-serif" font-size="13" fill="#1f2933">
<rect width="100%%" height="100%%" fill="#ffffff"/>
<text x="16" y="26" font-size="16" font-weight="600">kvonce compared with etcd %s</text>
<text x="16" y="45" fill="#616e7c">Three nodes and their clients on one machine. Each pair has its own scale.</text>
%s</svg>
`, chartWidth, y, version.Version, &pairs)
}

func drawPair(b *strings.Builder, y int, label string, l line) {
	better := "lower"
	if l.Unit == "ops/s" {
		better = "higher"
	}
	fmt.Fprintf(b, `<text x="16" y="%d">%s</text>`, y+16, html.EscapeString(label))
	fmt.Fprintf(b, `<text x="16" y="%d" font-size="11" fill="#616e7c">%s is better</text>`+"\n", y+32, better)
	bar := func(y int, system, color string, value float64) {
		width := longestBar * value / max(l.Kvonce.Median, l.Etcd.Median)
		fmt.Fprintf(b, `<rect x="%d" y="%d" width="%.1f" height="%d" fill="%s"/>`, barsLeft, y, width, barHeight, color)
		fmt.Fprintf(b, `<text x="%.1f" y="%d">%s %s %s</text>`+"\n", barsLeft+width+6, y+14, system, formatNumber(value), l.Unit)
	}
	bar(y, "kvonce", "#2f7d5b", l.Kvonce.Median)
	bar(y+barHeight+2, "etcd", "#9aa5b1", l.Etcd.Median)
}
