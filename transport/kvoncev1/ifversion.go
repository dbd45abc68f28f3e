package kvoncev1

// RequireVersion wraps the call's kind in an [IfVersion]. It returns false, and changes nothing, if
// calls of that kind cannot be conditional.
func (x *InboxCall) RequireVersion(version string) bool {
	wrapper := &IfVersion{Version: version}
	switch k := x.GetKind().(type) {
	case *InboxCall_Resolve:
		wrapper.Kind = &IfVersion_Resolve{k.Resolve}
	case *InboxCall_Redrive:
		wrapper.Kind = &IfVersion_Redrive{k.Redrive}
	case *InboxCall_Discard:
		wrapper.Kind = &IfVersion_Discard{k.Discard}
	case *InboxCall_Retry:
		wrapper.Kind = &IfVersion_Retry{k.Retry}
	case *InboxCall_Stop:
		wrapper.Kind = &IfVersion_Stop{k.Stop}
	case *InboxCall_Unstop:
		wrapper.Kind = &IfVersion_Unstop{k.Unstop}
	case *InboxCall_RetryCorrected:
		wrapper.Kind = &IfVersion_RetryCorrected{k.RetryCorrected}
	default:
		return false
	}
	x.Kind = &InboxCall_IfVersion{wrapper}
	return true
}

// Unconditional returns the call that an [IfVersion] wraps, or x itself if it has no condition.
func (x *InboxCall) Unconditional() *InboxCall {
	if x.GetIfVersion() == nil {
		return x
	}
	call := &InboxCall{Consumer: x.GetConsumer(), MessageKey: x.GetMessageKey()}
	switch k := x.GetIfVersion().GetKind().(type) {
	case *IfVersion_Resolve:
		call.Kind = &InboxCall_Resolve{k.Resolve}
	case *IfVersion_Redrive:
		call.Kind = &InboxCall_Redrive{k.Redrive}
	case *IfVersion_Discard:
		call.Kind = &InboxCall_Discard{k.Discard}
	case *IfVersion_Retry:
		call.Kind = &InboxCall_Retry{k.Retry}
	case *IfVersion_Stop:
		call.Kind = &InboxCall_Stop{k.Stop}
	case *IfVersion_Unstop:
		call.Kind = &InboxCall_Unstop{k.Unstop}
	case *IfVersion_RetryCorrected:
		call.Kind = &InboxCall_RetryCorrected{k.RetryCorrected}
	}
	return call
}
