package kvoncev1

// The names of the first administrator, and of the role that [NewAdministrator] creates.
const (
	RootUser          = "root"
	AdministratorRole = "administrator"
)

// NewAdministrator returns the changes that create an administrator with the given token hash.
func NewAdministrator(user string, tokenHash []byte) []*AccessChange {
	const role = AdministratorRole
	return []*AccessChange{
		{Kind: &AccessChange_SetRole{SetRole: &Role{Name: role, Grants: []*Grant{{Right: Grant_ADMINISTER}}}}},
		{Kind: &AccessChange_SetUser{SetUser: &User{Name: user, Roles: []string{role}}}},
		{Kind: &AccessChange_AddToken{AddToken: &Token{User: user, Hash: tokenHash}}},
	}
}

// Privileged reports whether the command is an operator's or administrator's action.
func (x *Command) Privileged() bool {
	switch k := x.GetKind().(type) {
	case *Command_SetSettings, *Command_ChangeAccess, *Command_ExpireClients, *Command_ResetClockMark, *Command_ImportItems:
		return true
	case *Command_Inbox:
		return k.Inbox.GetResolve() != nil || k.Inbox.GetRedrive() != nil || k.Inbox.GetDiscard() != nil ||
			k.Inbox.GetSetConsumer() != nil || k.Inbox.GetRetry() != nil ||
			k.Inbox.GetPause() != nil || k.Inbox.GetResume() != nil || k.Inbox.GetStop() != nil ||
			k.Inbox.GetUnstop() != nil || k.Inbox.GetRetryCorrected() != nil || k.Inbox.GetIfVersion() != nil
	}
	return false
}
