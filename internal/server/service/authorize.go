package service

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/replica"
	"github.com/kvonce/kvonce/internal/server/protection"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/internal/state/canon"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// errUnauthenticated means that authentication is enabled and the credentials match no user.
var errUnauthenticated = errors.New("authentication failed")

// permissionError names a missing permission.
type permissionError struct {
	user string
	need access.Need
}

func (e *permissionError) Error() string { return "user " + e.user + " needs " + e.need.String() }

func callerTo(c access.Credentials) *kvoncev1.Caller {
	return &kvoncev1.Caller{TokenHash: []byte(c.Token), Name: c.Name, Local: c.Local, Address: c.Address}
}

func credentialsFrom(m *kvoncev1.Caller) access.Credentials {
	return access.Credentials{Token: access.Hash(m.GetTokenHash()), Name: m.GetName(), Local: m.GetLocal(), Address: m.GetAddress()}
}

// authorize checks the caller's credentials and permissions against the access rules in one of the
// replica's states.
func authorize(r *replica.Replica, view *fsm.State, creds access.Credentials, needs ...access.Need) error {
	rules := view.Access()
	return authorizeAt(rules, tokenTime(r, rules, view.Time()), creds, needs...)
}

// tokenTime returns the time against which tokens expire. Cluster time advances only with log
// entries, so it lags in a quiet cluster and stops without a quorum. Adding the local time since the
// last entry keeps it a lower bound of the real time, so no token expires early.
func tokenTime(r *replica.Replica, rules *access.Rules, clusterTime uint64) uint64 {
	if _, anyExpires := rules.Due(); !anyExpires {
		return clusterTime
	}
	return clusterTime + uint64(r.SinceLastEntry().Milliseconds())
}

// permits reports whether a caller has the permissions in the given state. It only shapes the
// handling of a request, which must also pass authorize.
func permits(view *fsm.State, creds access.Credentials, needs ...access.Need) bool {
	return authorizeAt(view.Access(), view.Time(), creds, needs...) == nil
}

func authorizeAt(rules *access.Rules, now uint64, creds access.Credentials, needs ...access.Need) error {
	if !rules.Enabled || creds.Local {
		return nil
	}
	u, ok := rules.UserOf(creds, now)
	if !ok {
		return fmt.Errorf("%w: %s", errUnauthenticated, rules.Diagnose(creds))
	}
	for _, n := range needs {
		if !rules.May(u, n) {
			return &permissionError{u.Name, n}
		}
	}
	return nil
}

var _ transport.UserNamer = (*Service)(nil)

// UserOf implements transport.UserNamer.
func (s *Service) UserOf(c transport.Caller) string {
	h := s.started.Load()
	if h == nil || !h.replica.View().Access().Enabled {
		return ""
	}
	return h.callerEvent(c.Credentials).User
}

// CheckPermission returns nil if the caller has the cluster-wide permission that an HTTP path
// requires. Otherwise it records the denial in the audit log and returns an error response.
func (s *Service) CheckPermission(ctx context.Context, permission access.Permission, path string) *kvoncev1.Response {
	err := s.authorizeCluster(ctx, permission)
	if err == nil {
		return nil
	}
	s.recordAudit(ctx, statusOf(err), "read", path)
	return responseToError(err)
}

// authorizeCluster checks a cluster-wide permission.
func (s *Service) authorizeCluster(ctx context.Context, permission access.Permission) error {
	return s.authorizeCaller(ctx, access.Need{Permission: permission})
}

// authorizeCaller is like authorize, but works on any node and before its state is loaded.
func (s *Service) authorizeCaller(ctx context.Context, needs ...access.Need) error {
	creds := transport.CredentialsOf(ctx)
	err := s.checkPolicy(creds, needs)
	if h := s.started.Load(); h != nil && unknownToken(creds, err) {
		h.catchUp(ctx)
		return s.checkPolicy(creds, needs)
	}
	return err
}

func (s *Service) checkPolicy(creds access.Credentials, needs []access.Need) error {
	p := s.policy()
	now := p.Time
	if h := s.started.Load(); h != nil {
		now = tokenTime(h.replica, p.Rules, p.Time)
	}
	return authorizeAt(p.Rules, now, creds, needs...)
}

// policy returns the access policy of the current state, or the persisted policy if it is newer.
// The persisted policy can be newer after a restart.
func (s *Service) policy() protection.Policy {
	persisted := s.self.Protection.Policy()
	if h := s.started.Load(); h != nil && h.replica.View().Index() >= persisted.Index {
		return protection.Of(h.replica.View())
	}
	return persisted
}

// requirePermission returns a gRPC status error if the caller lacks a cluster-wide permission.
func (s *Service) requirePermission(ctx context.Context, permission access.Permission) error {
	return statusOf(s.authorizeCluster(ctx, permission))
}

func statusOf(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, errUnauthenticated):
		return status.Error(codes.Unauthenticated, err.Error())
	}
	return status.Error(codes.PermissionDenied, err.Error())
}

// needsOf returns the permissions that a command requires.
func needsOf(c *fsm.Command) (needs []access.Need) {
	switch {
	case c.Kind == fsm.SetSettings || c.Kind == fsm.SetAccess || c.Kind == fsm.ResetClockMark:
		return []access.Need{{Permission: access.Administer}}
	case c.Kind == fsm.ExpireClients || c.Kind == fsm.ImportItems:
		return []access.Need{{Permission: access.Operate}}
	case c.Kind == fsm.ProcessBatch:
		for i := range c.Calls {
			needs = append(needs, needsOf(callAt(c, i))...)
		}
	case c.Inbox != nil:
		needs = append(needs, needOfCall(c.Inbox)...)
	case c.Kind != fsm.Transaction:
		return []access.Need{needOf(&c.Op)}
	}
	for i := range c.Txn.Compares {
		needs = append(needs, access.Need{Permission: access.Read, Space: access.Keys, Name: string(c.Txn.Compares[i].Key)})
	}
	for _, ops := range [...][]fsm.Op{c.Txn.Then, c.Txn.Else} {
		for i := range ops {
			needs = append(needs, needOf(&ops[i]))
		}
	}
	return needs
}

func needOf(o *fsm.Op) access.Need {
	permission := access.Write
	if o.Kind == fsm.Get || o.Kind == fsm.ReadRange || o.Kind == fsm.CheckLock {
		permission = access.Read
	}
	if o.Kind == fsm.JoinLock || o.Kind == fsm.TryLock {
		start, end := fsm.LockRange(o.Key)
		return needOfRange(permission, []byte(start), []byte(end))
	}
	if o.Kind == fsm.PutNext {
		start, end := fsm.NextKeyRange(o.Key)
		return needOfRange(permission, start, end)
	}
	if o.Kind == fsm.DeleteRange || o.Kind == fsm.ReadRange {
		return needOfRange(permission, o.Key, o.End)
	}
	return access.Need{Permission: permission, Space: access.Keys, Name: string(o.Key)}
}

// needOfRange returns the permission required for a key range. A range that can contain only one
// key is treated as that key.
func needOfRange(permission access.Permission, start, end []byte) access.Need {
	n := access.Need{Permission: permission, Space: access.Keys, Name: string(start)}
	if string(end) != n.Name+"\x00" {
		n.Range, n.End = true, string(end)
	}
	return n
}

// operatorCalls are the inbox calls that require the operate permission.
var operatorCalls = []inbox.Kind{
	inbox.Resolve, inbox.Redrive, inbox.Retry, inbox.Pause, inbox.Resume, inbox.PauseAll, inbox.ResumeAll,
	inbox.Stop, inbox.Unstop, inbox.RetryCorrected,
}

// needOfCall returns the permissions that an inbox call requires, excluding the permissions for the
// call's transaction. Recording an HTTP Idempotency-Key requires no permission.
func needOfCall(c *inbox.Call) []access.Need {
	switch {
	case c.Scope == inbox.ScopeHTTP:
		return nil
	case slices.Contains(operatorCalls, c.Kind):
		return []access.Need{{Permission: access.Operate}}
	}
	// Both operators and workers may make these calls. A worker discards a dead letter after
	// notifying its sender, and declares the retention of its own consumer.
	operators := c.Kind == inbox.Discard || c.Kind == inbox.SetConsumer
	return []access.Need{{Permission: access.Write, Space: access.Messages, Name: c.Name, Operators: operators}}
}

// needOfRead returns the permission that a read requires.
func needOfRead(m *kvoncev1.Read) access.Need {
	n := access.Need{Permission: access.Read, Space: access.Keys}
	switch k := m.GetKind().(type) {
	case *kvoncev1.Read_Get:
		n.Name = string(k.Get.GetKey())
	case *kvoncev1.Read_Range:
		return needOfRange(access.Read, k.Range.GetStart(), k.Range.GetEnd())
	case *kvoncev1.Read_ReverseRange:
		return needOfRange(access.Read, k.ReverseRange.GetStart(), k.ReverseRange.GetEnd())
	case *kvoncev1.Read_Inbox:
		n.Space, n.Name = access.Messages, string(k.Inbox.GetConsumer())
		switch query := k.Inbox.GetKind().(type) {
		case *kvoncev1.InboxRead_Consumers:
			n.Range = !query.Consumers.GetOnly()
		// Statistics cover all consumers, regardless of which consumer the request names.
		case *kvoncev1.InboxRead_Stats:
			n.Name, n.Range = "", true
		case *kvoncev1.InboxRead_Export, *kvoncev1.InboxRead_CheckImport:
			return access.Need{Permission: access.Operate}
		}
	case *kvoncev1.Read_Client, *kvoncev1.Read_Locks:
		return access.Need{Permission: access.Monitor}
	default:
		return access.Need{Permission: access.Administer}
	}
	return n
}

// verifier returns the value that authenticates a registered client's requests. A client that a
// user registered is bound to that user, so the client's secret does not match when it is sent with
// another user's token. A client that was registered before authentication was enabled needs only
// its secret.
func (h *requestHandler) verifier(c transport.Caller) registry.Verifier {
	view := h.replica.View()
	u, ok := view.Access().UserOf(c.Credentials, view.Time())
	if !ok {
		return c.Verifier
	}
	if v, known := view.Registry().Verifier(c.ClientID); known && v == c.Verifier {
		return v
	}
	return ownedBy(u.Name, c.Verifier)
}

// ownedBy derives the verifier that binds a client to a user.
func ownedBy(user string, v registry.Verifier) registry.Verifier {
	return sha256.Sum256(append(canon.AppendBytes([]byte("kvonce registration\x00"), user), v[:]...))
}
