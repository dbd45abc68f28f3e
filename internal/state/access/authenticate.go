package access

import (
	"crypto/sha256"
	"slices"
	"strings"
)

// Credentials holds the credentials of a request.
type Credentials struct {
	// Token is the hash of the bearer token. It takes precedence over Name.
	Token Hash
	// Malformed is true if the Authorization header is not of the form "Bearer TOKEN". This field
	// affects only the error message.
	Malformed bool
	// Name is the common name of the verified client certificate.
	Name string
	// Local is true if the request comes from the node itself or from its admin socket. Such a
	// request has full access.
	Local bool
	// Address is the caller's network address. No permission depends on it.
	Address string
}

// HashOf returns the SHA-256 hash of a token.
func HashOf(token string) Hash {
	sum := sha256.Sum256([]byte(token))
	return Hash(sum[:])
}

// CredentialsOf builds credentials from an Authorization header (RFC 6750, section 2.1) and the
// common name of a verified client certificate. Either may be empty.
func CredentialsOf(authorization, certificate string) Credentials {
	c := Credentials{Name: certificate}
	scheme, token, _ := strings.Cut(strings.TrimSpace(authorization), " ")
	switch {
	case scheme == "":
	case strings.EqualFold(scheme, "Bearer"):
		token = strings.TrimSpace(token)
		c.Token, c.Malformed = HashOf(token), token == "" || strings.ContainsAny(token, ` "'`)
	default:
		c.Token, c.Malformed = HashOf(authorization), true
	}
	return c
}

// UserOf returns the user that the credentials identify at the given cluster time.
func (r *Rules) UserOf(c Credentials, now uint64) (*User, bool) {
	name := c.Name
	if c.Token != "" {
		i, ok := find(r.Tokens, string(c.Token))
		if !ok || r.Tokens[i].expiredAt(now) {
			return nil, false
		}
		name = r.Tokens[i].User
	}
	i, ok := find(r.Users, name)
	if !ok {
		return nil, false
	}
	return &r.Users[i], true
}

// Diagnose explains why [Rules.UserOf] rejected the credentials. The text goes to an
// unauthenticated caller, so it describes only what that caller sent, and never names the owner of
// a token.
func (r *Rules) Diagnose(c Credentials) string {
	_, stored := find(r.Tokens, string(c.Token))
	switch {
	case c.Token == "" && c.Name == "":
		return "no token or client certificate was provided"
	case c.Token == "":
		return "the client certificate's common name " + quote(c.Name) + " is not a user; create the user or send a token"
	case stored || slices.Contains(r.expired, c.Token):
		return "the token has expired; ask an administrator for a new one"
	case c.Malformed:
		return "the token is malformed; send it as 'Authorization: Bearer TOKEN', with no quotes or spaces in TOKEN"
	}
	return "the token is not recognized; it may be mistyped, revoked, expired or from another cluster"
}
