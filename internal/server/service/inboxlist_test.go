package service_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/fsm/inbox"
	. "github.com/kvonce/kvonce/internal/testkit/memcluster"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// reject dead-letters a message of the consumer "mail".
func (u inboxUser) reject(key, reason string) {
	message := fmt.Sprintf(`consumer: "mail" message_key: %q `, key)
	fence := u.result(message + `begin {owner: "0123456789abcdef"}`).GetFence()
	u.result(message + fmt.Sprintf(`abandon {fence: %d give_up: true reason: %q}`, fence, reason))
}

// find pages through a listing of the consumer "mail". It returns the keys and the number of pages.
func (u inboxUser) find(kind, query string) (keys []string, pages int) {
	for after := ""; ; {
		out := u.read(fmt.Sprintf(`consumer: "mail" %s {%s %s}`, kind, query, after))
		require.Equal(u.t, kvoncev1.Code_OK, out.GetCode(), out.GetMessage())
		view := out.GetRead().GetInbox()
		require.True(u.t, view.GetFiltered())
		for _, m := range view.GetMessages() {
			keys = append(keys, string(m.GetMessageKey()))
		}
		for _, d := range view.GetDeadLetters() {
			keys = append(keys, string(d.GetMessageKey()))
		}
		next := view.GetNext()
		require.Equal(u.t, out.GetRead().GetMore(), next != nil)
		if pages++; next == nil {
			return keys, pages
		}
		after = fmt.Sprintf("after_message_key: %q after_fingerprint: %q", next.GetMessageKey(), next.GetFingerprint())
		if kind == "messages" {
			after = fmt.Sprintf("after_message_key: %q after_since_ms: %d", next.GetMessageKey(), next.GetSinceMs())
		}
	}
}

func TestFiltersSelectMessagesAndDeadLetters(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		enableAuth(t, c)
		u := inboxUser{t, c.Leader(), "writer"}
		u.reject("a", "invalid address")
		u.reject("b", "Connection REFUSED")
		time.Sleep(5 * time.Second)
		middle := strconv.FormatInt(time.Now().UnixMilli(), 10)
		time.Sleep(5 * time.Second)
		u.reject("b/1", "dial: connection refused")
		u.reject("c", "timeout")
		downstream := inbox.Key{ConsumerKey: inbox.ConsumerKey{Name: "mail"}, Message: "b"}.Downstream()
		for filter, want := range map[string]string{
			``:                                            "a b b/1 c",
			`key_prefix: "b"`:                             "b b/1",
			`key_prefix: "bb"`:                            "",
			`error_text: "connection Refused"`:            "b b/1",
			`error_text: "dial" key_prefix: "b"`:          "b/1",
			`since_unix_ms: ` + middle:                    "b/1 c",
			`until_unix_ms: ` + middle:                    "a b",
			`min_age_ms: 900`:                             "a b",
			`min_age_ms: 18446744073709551615`:            "",
			`downstream_key: "kvonce-"`:                   "",
			`downstream_key: "` + downstream + `"`:        "b",
			`downstream_key: "` + downstream + `-charge"`: "b",
		} {
			for _, limit := range []string{"", "limit: 1"} {
				letters, _ := u.find("dead_letters", limit+" filter {"+filter+"}")
				require.Equal(t, want, strings.Join(letters, " "), filter)
				messages, _ := u.find("messages", limit+" state: DEAD filter {"+filter+"}")
				require.Equal(t, want, strings.Join(messages, " "), filter)
			}
		}

		u.result(`consumer: "mail" message_key: "b" process {delivery {fingerprint: "other"}}`)
		conflicts, _ := u.find("dead_letters", "filter {reason: KEY_CONFLICT}")
		require.Equal(t, []string{"b"}, conflicts)
		require.Equal(t, kvoncev1.Code_INVALID_ARGUMENT, u.read(`consumer: "mail" messages {state: DEAD filter {reason: REJECTED}}`).GetCode())

		// Released clients send no filter, and page by the last item.
		plain := u.read(`consumer: "mail" dead_letters {limit: 2}`).GetRead()
		require.True(t, plain.GetMore())
		require.Nil(t, plain.GetInbox().GetNext())
		require.Equal(t, downstream, plain.GetInbox().GetDeadLetters()[1].GetDownstreamKey())
	})
}

func TestFilteredPageHasCursorAlthoughNothingMatched(t *testing.T) {
	Run(t, 1, nil, func(t *testing.T, c *Cluster) {
		u := inboxUser{t, c.Leader(), "writer"}
		result := strings.Repeat("x", 60<<10)
		for i := range 80 {
			u.result(fmt.Sprintf(`consumer: "mail" message_key: "m%02d" process {result: %q}`, i, result))
		}
		keys, pages := u.find("messages", `state: COMPLETED filter {key_prefix: "m79"}`)
		require.Equal(t, []string{"m79"}, keys)
		require.Equal(t, 2, pages)
	})
}
