package kvoncev1

// Call returns the message as a single inbox call, which shares its fields.
func (x *BatchMessage) Call(consumer []byte) *InboxCall {
	return &InboxCall{Consumer: consumer, MessageKey: x.GetMessageKey(), Kind: &InboxCall_Process{Process: x.GetProcess()}}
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
