package access

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/state/canon"
)

const anna, bill = "anna", "bill"

// sampleRules returns rules with two users who each have a token. The user "anna" is an
// administrator. The user "bill" may read keys under config/, write keys under orders/, and process
// the messages of consumer "payments".
func sampleRules(t testing.TB) *Rules {
	t.Helper()
	r, why, about := (&Rules{}).With(0, []Change{
		{Verb: SetRole, Role: Role{"chief", []Grant{{Permission: Administer}}}},
		{Verb: SetRole, Role: Role{"shop", []Grant{{Read, Keys, "config/", true}, {Write, Keys, "orders/", true}, {Write, Messages, "payments", false}, {Write, Keys, "one", false}}}},
		{Verb: SetUser, User: User{anna, []string{"chief"}}},
		{Verb: SetUser, User: User{bill, []string{"shop"}}},
		{Verb: AddToken, Token: Token{hash('a'), anna, 0}},
		{Verb: AddToken, Token: Token{hash('b'), bill, 50}},
		{Verb: Enable},
	})
	require.Equal(t, None, why, about)
	return r
}

func hash(c byte) Hash { return Hash(strings.Repeat(string(c), hashBytes)) }

func TestGrantsDetermineWhatAUserMayDo(t *testing.T) {
	r := sampleRules(t)
	user := func(name string) *User {
		u, ok := r.UserOf(Credentials{Name: name}, 0)
		require.True(t, ok)
		return u
	}
	key := func(permission Permission, name string) Need {
		return Need{Permission: permission, Space: Keys, Name: name}
	}
	for _, x := range []struct {
		need Need
		may  bool
	}{
		{key(Read, "config/a"), true},
		{key(Write, "config/a"), false},
		{key(Read, "config"), false},
		{key(Read, "Config/a"), false},
		{key(Read, "config/../secret"), true}, // keys are opaque bytes, so this key has the prefix config/
		{key(Write, "orders/1"), true},
		{key(Read, "orders/1"), true},
		{key(Write, "one"), true},
		{key(Write, "one/more"), false},
		{key(Read, ""), false},
		{Need{Permission: Read, Space: Keys, Name: "orders/", Range: true, End: "orders0"}, true},
		{Need{Permission: Read, Space: Keys, Name: "orders/a", Range: true, End: "orders/b"}, true},
		{Need{Permission: Read, Space: Keys, Name: "orders/", Range: true, End: "orders1"}, false},
		{Need{Permission: Read, Space: Keys, Name: "orders/", Range: true}, false},
		{Need{Permission: Read, Space: Keys, Name: "one", Range: true, End: "one\x00"}, false},
		{Need{Permission: Write, Space: Messages, Name: "payments"}, true},
		{Need{Permission: Write, Space: Messages, Name: "payments2"}, false},
		{Need{Permission: Operate}, false},
		{Need{Permission: Administer}, false},
	} {
		require.Equal(t, x.may, r.May(user(bill), x.need), "%v", x.need)
		require.True(t, r.May(user(anna), x.need), "%v", x.need)
	}
}

// A grant covers a range if and only if it covers every key in the range. The alphabet of the test
// keys has one extra letter, which sorts after all the letters used in the grants and ranges.
func TestGrantCoversRangeOnlyIfItCoversEveryKey(t *testing.T) {
	words := func(letters string, maxLen int) []string {
		all := []string{""}
		for i := 0; i < len(all) && len(all[i]) < maxLen; i++ {
			for _, c := range letters {
				all = append(all, all[i]+string(c))
			}
		}
		return all
	}
	names, keys := words("ab", 3), words("abc", 4)
	covered := func(g Grant, n Need) bool {
		if n.End == "" {
			return g.Name == "" // an unbounded range extends past every non-empty prefix
		}
		return !slices.ContainsFunc(keys, func(k string) bool {
			return k >= n.Name && k < n.End && !strings.HasPrefix(k, g.Name)
		})
	}
	for _, granted := range names {
		for _, from := range names {
			for _, end := range names {
				if end != "" && end <= from {
					continue // empty range
				}
				g := Grant{Read, Keys, granted, true}
				n := Need{Permission: Read, Space: Keys, Name: from, Range: true, End: end}
				require.Equal(t, covered(g, n), g.covers(n), "%+v %+v", g, n)
			}
		}
	}
}

func TestUsersAreAuthenticatedByTokenOrCertificate(t *testing.T) {
	r := sampleRules(t)
	for _, x := range []struct {
		creds Credentials
		now   uint64
		name  string
	}{
		{Credentials{Token: hash('a')}, 1 << 50, anna},
		{Credentials{Token: hash('b')}, 49, bill},
		{Credentials{Token: hash('b')}, 50, ""},
		{Credentials{Token: hash('c')}, 0, ""},
		{Credentials{Token: hash('c'), Name: anna}, 0, ""}, // a valid certificate does not override an invalid token
		{Credentials{Token: hash('b'), Name: anna}, 0, bill},
		{Credentials{Name: anna}, 0, anna},
		{Credentials{Name: "Anna"}, 0, ""},
		{Credentials{}, 0, ""},
	} {
		u, ok := r.UserOf(x.creds, x.now)
		require.Equal(t, x.name != "", ok, "%+v", x)
		if ok {
			require.Equal(t, x.name, u.Name)
		}
	}
}

func TestChangesToRulesAreValidated(t *testing.T) {
	r := sampleRules(t)
	before := r.Append(nil)
	for name, x := range map[string]struct {
		changes []Change
		why     Reason
	}{
		"remove the last administrator":          {[]Change{{Verb: RemoveUser, User: User{Name: anna}}}, NoAdministrator},
		"remove the last administrator role":     {[]Change{{Verb: RemoveRole, Role: Role{Name: "chief"}}}, NoAdministrator},
		"disable, then remove the administrator": {[]Change{{Verb: Disable}, {Verb: RemoveUser, User: User{Name: anna}}}, None},
		"user with an unknown role":              {[]Change{{Verb: SetUser, User: User{"c", []string{"nobody"}}}}, Unknown},
		"token for an unknown user":              {[]Change{{Verb: AddToken, Token: Token{hash('c'), "c", 0}}}, Unknown},
		"an unknown token":                       {[]Change{{Verb: RemoveToken, Token: Token{Hash: hash('c')}}}, Unknown},
		"an unknown role":                        {[]Change{{Verb: RemoveRole, Role: Role{Name: "nobody"}}}, Unknown},
		"an unknown user":                        {[]Change{{Verb: RemoveUser, User: User{Name: "c"}}}, Unknown},
		"an empty name":                          {[]Change{{Verb: SetRole}}, Invalid},
		"an empty key":                           {[]Change{{Verb: SetRole, Role: Role{"r", []Grant{{Permission: Read, Space: Keys}}}}}, Invalid},
		"permission without a namespace":         {[]Change{{Verb: SetRole, Role: Role{"r", []Grant{{Permission: Read, Beginning: true}}}}}, Invalid},
		"too many changes":                       {make([]Change, MaxParts+1), Invalid},
		"token TTL above the limit":              {[]Change{{Verb: AddToken, Token: Token{hash('c'), anna, maxTTL + 1}}}, Invalid},
	} {
		t.Run(name, func(t *testing.T) {
			next, why, _ := r.With(0, x.changes)
			require.Equal(t, x.why, why)
			require.Equal(t, why == None, next != nil)
			require.Equal(t, before, r.Append(nil), "With modified the original rules")
		})
	}
}

func TestRemovingRoleOrUserRemovesReferencesToIt(t *testing.T) {
	r, why, _ := sampleRules(t).With(0, []Change{{Verb: RemoveRole, Role: Role{Name: "shop"}}})
	require.Equal(t, None, why)
	require.Empty(t, r.Users[1].Roles)
	r, why, _ = r.With(0, []Change{{Verb: RemoveUser, User: User{Name: bill}}})
	require.Equal(t, None, why)
	require.Equal(t, []Token{{hash('a'), anna, 0}}, r.Tokens)
}

func TestTokensExpire(t *testing.T) {
	r := sampleRules(t)
	due, ok := r.Due()
	require.Equal(t, []any{uint64(50), true}, []any{due, ok})
	require.Len(t, r.WithoutEnded(49).Tokens, 2)
	r = r.WithoutEnded(50)
	require.Len(t, r.Tokens, 1)
	_, ok = r.Due()
	require.False(t, ok)
	r, _, _ = r.With(1000, []Change{{Verb: AddToken, Token: Token{hash('c'), bill, 7}}})
	due, _ = r.Due()
	require.Equal(t, uint64(1007), due)
}

func FuzzDecode(f *testing.F) {
	f.Add(sampleRules(f).Append(nil))
	f.Add([]byte{0, 0, 0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		in := canon.NewReader(b)
		r := Decode(in)
		if in.Done() == nil {
			require.Equal(t, b, r.Append(nil), "decoding and encoding must reproduce the input")
		}
	})
}

// Any non-empty Authorization header is treated as a token, even if it matches no user. A malformed
// header must never fall back to certificate authentication.
func FuzzCredentialsOf(f *testing.F) {
	f.Add("Bearer token")
	f.Add("Basic YTpi")
	f.Add("\tbearer")
	f.Fuzz(func(t *testing.T, authorization string) {
		trimmed := strings.TrimSpace(authorization)
		require.Equal(t, trimmed == "", CredentialsOf(authorization, "anna").Token == "")
		require.Equal(t, HashOf(trimmed), CredentialsOf("Bearer "+authorization, "").Token)
	})
}

func TestListOfExpiredTokensIsBoundedAndNotEncoded(t *testing.T) {
	r, token := &Rules{}, HashOf("")
	for range maxExpired + 1 {
		token = HashOf(string(token))
		r.Tokens = append(r.Tokens, Token{Hash: token, End: 1})
	}
	r = r.WithoutEnded(1)
	require.Len(t, r.expired, maxExpired)
	require.Contains(t, r.Diagnose(Credentials{Token: token}), "has expired")
	require.Equal(t, new(Rules).Append(nil), r.Append(nil))
}
