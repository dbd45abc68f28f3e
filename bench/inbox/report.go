package inbox

import (
	"log"

	"github.com/kvonce/kvonce/bench/internal/table"
)

// report collects the results. It also logs each, because a run can take hours.
type report struct{ figures, targets *table.Table }

func newReport() report {
	return report{
		figures: table.New("Measurement", "Median (range)"),
		targets: table.New("Measurement", "Median (range)", "Target", "Met"),
	}
}

func (r report) add(name string, values table.Series) { r.addText(name, values.String()) }

func (r report) addText(name, text string) {
	log.Printf("%s: %s", name, text)
	r.figures.Add(name, text)
}

// judge adds a measurement that has a target.
func (r report) judge(name string, values table.Series, target string, met bool) {
	verdict := "NO"
	if met {
		verdict = "yes"
	}
	log.Printf("%s: %s", name, values)
	r.targets.Add(name, values.String(), target, verdict)
}

func (r report) print() {
	r.figures.Print("Measurements:")
	r.targets.Print("The targets of the continuous backup:")
}
