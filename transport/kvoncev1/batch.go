package kvoncev1

// Call returns the message as a single inbox call, which shares its fields. The call has no kind
// unless the message has exactly one.
func (x *BatchMessage) Call(consumer []byte) *InboxCall {
	call := &InboxCall{Consumer: consumer, MessageKey: x.GetMessageKey()}
	process, begin, complete := x.GetProcess(), x.GetBegin(), x.GetComplete()
	switch {
	case process != nil && begin == nil && complete == nil:
		call.Kind = &InboxCall_Process{Process: process}
	case process == nil && begin != nil && complete == nil:
		call.Kind = &InboxCall_Begin{Begin: begin}
	case process == nil && begin == nil && complete != nil:
		call.Kind = &InboxCall_Complete{Complete: complete}
	}
	return call
}

// Single returns the response that a message would have had as a single call, given the response to
// its batch.
func (x *BatchResponse) Single(batch *Response) *Response {
	out := &Response{Code: x.GetCode(), Outcome: x.GetOutcome(), Message: x.GetMessage(), Limit: x.GetLimit(),
		Paused: x.GetPaused(), Quota: x.GetQuota(), Key: x.GetKey(),
		Replayed: batch.GetReplayed(), Index: batch.GetIndex(), Term: batch.GetTerm(), ClusterTimeMs: batch.GetClusterTimeMs()}
	if c := x.GetCommand(); c != nil {
		out.Result = &Response_Command{Command: c}
	}
	return out
}
