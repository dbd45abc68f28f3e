package convert

import (
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// Txn returns a transaction that is equivalent to a command, or nil if there is none.
func Txn(c *kvoncev1.Command) *kvoncev1.Txn {
	op := &kvoncev1.Op{}
	switch k := c.GetKind().(type) {
	case *kvoncev1.Command_Txn:
		return k.Txn
	case *kvoncev1.Command_Put:
		op.Kind = &kvoncev1.Op_Put{Put: k.Put}
	case *kvoncev1.Command_PutEphemeral:
		op.Kind = &kvoncev1.Op_PutEphemeral{PutEphemeral: k.PutEphemeral}
	case *kvoncev1.Command_Delete:
		op.Kind = &kvoncev1.Op_Delete{Delete: k.Delete}
	case *kvoncev1.Command_DeleteRange:
		op.Kind = &kvoncev1.Op_DeleteRange{DeleteRange: k.DeleteRange}
	case *kvoncev1.Command_Increment:
		op.Kind = &kvoncev1.Op_Increment{Increment: k.Increment}
	case *kvoncev1.Command_IncrementWithMin:
		op.Kind = &kvoncev1.Op_IncrementWithMin{IncrementWithMin: k.IncrementWithMin}
	case *kvoncev1.Command_Append:
		op.Kind = &kvoncev1.Op_Append{Append: k.Append}
	default:
		return nil
	}
	return &kvoncev1.Txn{ThenOps: []*kvoncev1.Op{op}}
}
