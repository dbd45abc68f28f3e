package planted

import (
	"fmt"
	"strings"
)

// edit replaces lines of a file.
type edit struct{ file, old, new string }

// parseEdit parses diff lines that begin with a space, a minus or a plus. Leading and trailing
// blank lines are ignored.
func parseEdit(file, text string) (edit, error) {
	e := edit{file: file}
	for line := range strings.Lines(strings.Trim(text, "\n") + "\n") {
		switch sign, rest := line[0], line[1:]; sign {
		case '\n':
			e.old, e.new = e.old+line, e.new+line
		case ' ':
			e.old, e.new = e.old+rest, e.new+rest
		case '-':
			e.old += rest
		case '+':
			e.new += rest
		default:
			return e, fmt.Errorf("a line in an edit of %s does not start with a space, - or +: %q", file, line)
		}
	}
	if e.old == e.new {
		return e, fmt.Errorf("an edit of %s changes nothing", file)
	}
	return e, nil
}

// apply applies the edit to the given file contents. The text argument is empty if the file does
// not exist.
func (e edit) apply(text string) (string, error) {
	if e.old == "" {
		if text != "" {
			return "", fmt.Errorf("an edit adds %s, which already exists", e.file)
		}
		return e.new, nil
	}
	text = "\n" + text // The leading newline ensures that only whole lines match.
	if n := strings.Count(text, "\n"+e.old); n != 1 {
		return "", fmt.Errorf("%s has these lines %d times, not once; adapt the fault to the source:\n%s", e.file, n, e.old)
	}
	return strings.Replace(text, "\n"+e.old, "\n"+e.new, 1)[1:], nil
}
