package health

import (
	"fmt"
	"time"

	"github.com/kvonce/kvonce/internal/state/access"
)

// tokenWarningPeriod is how long before the last administrator token expires a node warns.
const tokenWarningPeriod = 14 * 24 * time.Hour

// TokenWarnings reports that no administrator will have a token soon. The cluster refuses to delete
// the last such token, but cannot keep it from expiring. now is the cluster time in milliseconds.
func TokenWarnings(rules *access.Rules, now uint64) []Warning {
	if _, anyExpires := rules.Due(); !rules.Enabled || !anyExpires {
		return nil
	}
	administrators := map[string]bool{}
	for i := range rules.Users {
		if u := &rules.Users[i]; rules.May(u, access.Need{Permission: access.Administer}) {
			administrators[u.Name] = true
		}
	}
	var last uint64
	for _, t := range rules.Tokens {
		if !administrators[t.User] {
			continue
		}
		if t.End == 0 {
			return nil
		}
		last = max(last, t.End)
	}
	if last <= now || last-now > uint64(tokenWarningPeriod.Milliseconds()) {
		return nil
	}
	left := time.Duration(last-now) * time.Millisecond
	return []Warning{{Name: "administrator_token", Message: fmt.Sprintf(
		"the last token of an administrator expires in %v; create another with 'kvclient token create USER'", left.Round(time.Second))}}
}
