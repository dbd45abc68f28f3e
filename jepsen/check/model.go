package check

import (
	"fmt"

	"github.com/anishathalye/porcupine"

	"github.com/kvonce/kvonce/jepsen/history"
)

// CompareFailed is the error code of a compare-and-set or put-if-absent whose condition did not
// hold. Regardless of the recorded outcome, such an operation counts as a read that saw a state in
// which the condition is false.
const CompareFailed = "COMPARE_FAILED"

// registerState is the state of one key.
type registerState struct {
	value   string
	present bool
}

// call is an operation on a register. An open call has an unknown outcome: it may take effect at
// any time, or not at all. An open call has no end time, so never taking effect is equivalent to
// taking effect after all other calls.
type call struct {
	op   *history.Operation
	open bool
}

// compareFailed reports whether the response to op shows that its comparison failed. Such an
// operation counts as a read.
func compareFailed(op *history.Operation) bool {
	return op.Code == CompareFailed && op.Outcome != history.Unknown
}

// step reports whether the call is valid in state s, and returns the resulting state.
func (c call) step(s registerState) (bool, registerState) {
	op := c.op
	switch op.Kind {
	case history.Get:
		return s.present != op.Absent && s.value == op.Answer, s
	case history.Put:
		return true, registerState{op.Argument, true}
	case history.Delete:
		return true, registerState{}
	}
	matches := s == registerState{op.Expect, true}
	if op.Kind == history.PutIfAbsent {
		matches = !s.present
	}
	after := s
	if matches && !compareFailed(op) {
		after = registerState{op.Argument, true}
	}
	return c.open || matches != compareFailed(op), after
}

// model returns the Porcupine model of a register.
func model() porcupine.Model {
	return porcupine.Model{
		Init:              func() any { return registerState{} },
		Step:              func(state, input, _ any) (bool, any) { return input.(call).step(state.(registerState)) },
		DescribeOperation: func(input, _ any) string { return input.(call).describe() },
		DescribeState:     func(state any) string { return state.(registerState).describe() },
	}
}

func (c call) describe() string {
	op, result := c.op, string(c.op.Outcome)
	switch {
	case op.Kind == history.Get && op.Absent:
		result = "absent"
	case op.Kind == history.Get:
		result = op.Answer
	case op.Code != "":
		result += " " + op.Code
	}
	return fmt.Sprintf("%d %s(%s%s) %s", op.ID, op.Kind, describeExpected(op), op.Argument, result)
}

// describeExpected formats the expected value of a compare-and-set. It returns "" for other
// operations.
func describeExpected(op *history.Operation) string {
	if op.Kind != history.CompareAndSet {
		return ""
	}
	return op.Expect + " -> "
}

func (s registerState) describe() string {
	if !s.present {
		return "absent"
	}
	return s.value
}
