package service

import (
	"context"

	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/transport"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// WhoAmI returns the caller's user name, which is empty while authentication is disabled. Like
// [Service.CheckPermission], it audits a failed authentication and returns an error response for
// it.
func (s *Service) WhoAmI(ctx context.Context, path string) (user string, denial *kvoncev1.Response) {
	if err := s.authorizeCaller(ctx); err != nil {
		s.recordAudit(ctx, statusOf(err), "read", path)
		return "", responseToError(err)
	}
	p := s.policy()
	if u, ok := p.Rules.UserOf(transport.CredentialsOf(ctx), p.Time); ok && p.Rules.Enabled {
		return u.Name, nil
	}
	return "", nil
}

// DataGrants returns a user's permissions for keys and messages. It checks no permission, so pass
// only the result of [Service.WhoAmI].
func (s *Service) DataGrants(user string) []access.Grant {
	if user == "" {
		return nil
	}
	return s.policy().Rules.DataGrants(user)
}
