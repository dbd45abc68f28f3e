package registry

import "github.com/kvonce/kvonce/internal/state/canon"

// Client is a registered client. It is immutable: the registry replaces it on every change.
//
// The sequence number of each of its stored responses is at least First, and below First+Window.
type Client struct {
	// ID comes from a replicated counter and is never reused.
	ID uint64
	// Verifier authenticates the client's requests.
	Verifier Verifier
	// Name is a label for operators.
	Name string
	// TTL is the idle timeout in milliseconds of cluster time. Fixed at registration.
	TTL uint64
	// LastActive is the cluster time of the client's latest log entry.
	LastActive uint64
	// First is the first outstanding sequence number. The client has acknowledged all lower ones.
	// It starts at 1, and never decreases.
	First uint64
	// Window limits how far a sequence number may be ahead of Client.First. Fixed at registration.
	Window uint64
	// Ordered reports whether requests are executed in sequence order. Fixed at registration.
	Ordered bool
	// Reserved reports whether the client occupies a reserved slot; see [Registration.Reserve].
	Reserved bool
	// User is the authenticated user who registered the client, or empty if none was recorded.
	User string

	// The remaining fields are not encoded, but recomputed when a snapshot is loaded.

	// next is the lowest sequence number at or above First that has no stored response, and so the
	// only one that an ordered client may execute. It is not maintained for other clients.
	next uint64
	// responses is the number of the client's stored responses.
	responses uint64
	// responseBytes is the sum of their sizes.
	responseBytes uint64
}

// Responses returns the number of responses stored for the client.
func (c *Client) Responses() uint64 { return c.responses }

// ResponseBytes returns the quota usage of the client's stored responses.
func (c *Client) ResponseBytes() uint64 { return c.responseBytes }

// deadline returns the cluster time at which the client expires if it stays idle.
func (c *Client) deadline() uint64 { return c.LastActive + c.TTL }

// isInWindow reports whether the client can have a stored response with the sequence number.
func (c *Client) isInWindow(seq uint64) bool {
	return seq >= c.First && seq-c.First < c.Window && seq <= MaxSequence
}

// valid reports whether the client's fields are in range and its deadline does not overflow.
func (c *Client) valid() bool {
	windowInRange := c.Window >= 1 && c.Window <= MaxWindow
	deadlineOverflows := c.deadline() < c.TTL
	return validSequence(c.First) && windowInRange && c.TTL >= 1 && !deadlineOverflows
}

// hasOptionalFields reports whether the encoding includes User and Reserved. Omitting them when
// they are empty keeps the encoding of feature levels 1 to 3.
func (c *Client) hasOptionalFields() bool { return c.User != "" || c.Reserved }

// Append appends the canonical encoding of the client.
func (c *Client) Append(b []byte) []byte {
	b = canon.AppendUint(b, c.ID)
	b = append(b, c.Verifier[:]...)
	b = canon.AppendBytes(b, c.Name)
	b = canon.AppendUint(b, c.TTL)
	b = canon.AppendUint(b, c.LastActive)
	b = canon.AppendUint(b, c.First)
	b = canon.AppendUint(b, c.Window)
	b = canon.AppendBool(b, c.Ordered)
	if c.hasOptionalFields() {
		b = canon.AppendBytes(b, c.User)
		b = canon.AppendBool(b, c.Reserved)
	}
	return b
}

// decodeClient reverses [Client.Append]. The reader records any error.
func decodeClient(in *canon.Reader) *Client {
	client := &Client{}
	client.ID = in.Uint()
	copy(client.Verifier[:], in.Fixed(len(client.Verifier)))
	client.Name = string(in.Bytes(MaxNameBytes))
	client.TTL = in.Uint()
	client.LastActive = in.Uint()
	client.First = in.Uint()
	client.Window = in.Uint()
	client.Ordered = in.Bool()
	if in.Len() > 0 {
		client.User = string(in.Bytes(MaxNameBytes))
		client.Reserved = in.Bool()
		if !client.hasOptionalFields() {
			in.Fail(canon.ErrNotCanonical)
		}
	}
	client.next = client.First
	return client
}
