package service

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/fsm/inbox"
	"github.com/kvonce/kvonce/internal/state/access"
	"github.com/kvonce/kvonce/registry"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// This file runs every member of Op in many states, and records what it does. It derives the
// requests from the protocol's descriptors, so a new operation needs no change here.

// testState is a state at the highest feature level, with authentication and a registered client.
type testState struct {
	*fsm.State
	t        *testing.T
	client   uint64
	sequence uint64
}

var testVerifier = registry.Verifier{1}

func newTestState(t *testing.T) *testState {
	s := &testState{State: fsm.New(), t: t}
	s.apply(fsm.Item{Kind: fsm.ItemGenesis, Genesis: fsm.Genesis{ClusterName: "test", Settings: fsm.DefaultSettings()}})
	s.applyEntry(&fsm.Entry{NewLevel: fsm.FeatureLevel})
	registration := registry.Registration{Verifier: testVerifier, TTL: fsm.MaxLockTTL}
	registered := s.apply(fsm.Item{Kind: fsm.ItemRegister, Register: registration})
	s.client = registered[0].Client.ID

	// A message's response lists its sources only if authentication is enabled.
	s.apply(unregisteredItem(&fsm.Command{Kind: fsm.SetAccess, Access: []access.Change{
		{Verb: access.SetRole, Role: access.Role{Name: "root", Grants: []access.Grant{{Permission: access.Administer}}}},
		{Verb: access.SetUser, User: access.User{Name: "root", Roles: []string{"root"}}},
		{Verb: access.Enable},
	}}))
	require.True(t, s.Access().Enabled)
	return s
}

func unregisteredItem(c *fsm.Command) fsm.Item {
	return fsm.Item{Kind: fsm.ItemUnregistered, Command: c.Encode()}
}

func (s *testState) applyEntry(entry *fsm.Entry) []fsm.Result {
	results, err := s.Apply(s.Index()+1, 1, entry.Encode(nil))
	require.NoError(s.t, err)
	return results
}

func (s *testState) apply(items ...fsm.Item) []fsm.Result {
	return s.applyEntry(&fsm.Entry{Items: items})
}

// run runs a command as the registered client, which ephemeral keys and locks require.
func (s *testState) run(c *fsm.Command) *fsm.Response {
	s.sequence++
	request := fsm.Request{Seq: s.sequence, Progress: registry.Progress{First: 1}, Command: c.Encode()}
	group := fsm.Group{Client: s.client, Verifier: testVerifier, Requests: []fsm.Request{request}}
	results := s.apply(fsm.Item{Kind: fsm.ItemGroup, Group: group})
	response, err := fsm.DecodeResponse(results[0].Bytes)
	require.NoError(s.t, err)
	return response
}

func (s *testState) runTxn(ops ...fsm.Op) *fsm.Response {
	return s.run(&fsm.Command{Kind: fsm.Transaction, Txn: fsm.Txn{Then: ops}})
}

// messageOf returns the command that processes a message with one operation.
func messageOf(scope inbox.Scope, op fsm.Op) *fsm.Command {
	call := &inbox.Call{Kind: inbox.Process, Fingerprint: "content"}
	call.Scope, call.Name, call.Message = scope, "consumer", "message"
	return &fsm.Command{Kind: fsm.Kind(inbox.Process), Inbox: call, Txn: fsm.Txn{Then: []fsm.Op{op}}}
}

// keySpace holds all keys of a state by name.
type keySpace map[string]fsm.KeyValue

func (s *testState) keySpace() keySpace {
	keys := keySpace{}
	for kv := range s.Listing("", "", false) {
		keys[string(kv.Key)] = kv
	}
	return keys
}

// differingKeys returns the keys that are missing from one key space, or differ in any attribute.
func differingKeys(a, b keySpace) []string {
	both := maps.Clone(a)
	maps.Copy(both, b)
	isSame := func(key string) bool { return reflect.DeepEqual(a[key], b[key]) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(both)), isSame)
}

// observation is what an operation did in one state.
type observation struct {
	before, after keySpace
	response      *fsm.Response
}

func (o observation) succeeded() bool { return o.response.Failure == fsm.NoFailure }

func (o observation) changedKeys() []string { return differingKeys(o.before, o.after) }

// observedOp is one request for an operation, and what it did in each state.
type observedOp struct {
	op           fsm.Op
	text         string // the request in the text format
	isCommand    bool   // the operation is also a member of Command
	observations []observation
}

// needsLockHolder lists the operations that fail in every observed state, because their key must
// hold a lock.
var needsLockHolder = []string{"check_lock"}

// observeEveryOperation returns the observations of each valid request for each member of Op.
func observeEveryOperation(t *testing.T) (all []observedOp) {
	members := new(kvoncev1.Op).ProtoReflect().Descriptor().Fields()
	for i := range members.Len() {
		member := members.Get(i)
		observed := observeMember(t, member)
		if !slices.Contains(needsLockHolder, string(member.Name())) {
			require.True(t, slices.ContainsFunc(observed, observedOp.everSucceeded),
				"%s never succeeds, so nothing can be observed; add its case to opsOf, "+
					"or add what it needs to valuesOf or setupsOf", member.Name())
		}
		all = append(all, observed...)
	}
	return all
}

func (o observedOp) everSucceeded() bool {
	return slices.ContainsFunc(o.observations, observation.succeeded)
}

func observeMember(t *testing.T, member protoreflect.FieldDescriptor) (all []observedOp) {
	commands := new(kvoncev1.Command).ProtoReflect().Descriptor().Fields()
	isCommand := commands.ByName(member.Name()) != nil
	requests, keys := requestsOf(t, member)
	for _, text := range requests {
		wire := new(kvoncev1.Op)
		require.NoError(t, prototext.Unmarshal([]byte(text), wire))
		ops, err := opsOf("then", []*kvoncev1.Op{wire})
		if err != nil {
			continue // Not all combinations of fields are valid.
		}
		all = append(all, observedOp{
			op: ops[0], text: text, isCommand: isCommand, observations: observeInEveryState(t, ops[0], keys),
		})
	}
	return all
}

// requestsOf returns a request for each combination of a member's field values, in the text format.
// Any bytes field could be a key, so each gets a name of its own, which is returned in keys.
func requestsOf(t *testing.T, member protoreflect.FieldDescriptor) (requests, keys []string) {
	var choices [][]string
	fields := member.Message().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if field.Name() == "prefix" {
			choices = append(choices, []string{`prefix: "log/"`})
			keys = append(keys, "log/later")
			continue
		}
		if field.Kind() == protoreflect.BytesKind {
			// Ascending numbers are also valid as a range, and as the value of a counter.
			key := strconv.Itoa(len(keys) + 1)
			keys = append(keys, key)
			choices = append(choices, []string{fmt.Sprintf("%s: %q", field.Name(), key)})
			continue
		}
		choices = append(choices, valuesOf(t, field))
	}
	for _, values := range combinations(choices) {
		requests = append(requests, fmt.Sprintf("%s {%s}", member.Name(), strings.Join(values, " ")))
	}
	return requests, keys
}

// valuesOf returns the values to try for a field that cannot name a key, in the text format.
func valuesOf(t *testing.T, field protoreflect.FieldDescriptor) []string {
	name := string(field.Name())
	switch field.Kind() {
	case protoreflect.BoolKind:
		return []string{name + ": false", name + ": true"}
	case protoreflect.Int64Kind, protoreflect.Uint64Kind:
		return []string{name + ": 0", name + ": 1000"}
	}
	t.Fatalf("add values for %s, of type %s, to valuesOf", field.FullName(), field.Kind())
	return nil
}

// setupsOf returns operations that each leave a key in another condition: missing, with a value,
// with another value and a TTL, or as the name of a lock that is held.
func setupsOf(key string) []fsm.Op {
	return []fsm.Op{
		{Kind: fsm.Delete, Key: []byte(key)},
		{Kind: fsm.Put, Key: []byte(key), Value: []byte("2")},
		{Kind: fsm.Put, Key: []byte(key), Value: []byte("3000"), TTL: 5000},
		{Kind: fsm.JoinLock, Key: []byte(key)},
	}
}

// observeInEveryState runs an operation in a message, for each combination of its keys' conditions.
func observeInEveryState(t *testing.T, op fsm.Op, keys []string) (all []observation) {
	var choices [][]fsm.Op
	for _, key := range keys {
		choices = append(choices, setupsOf(key))
	}
	// With this write, every setup takes one revision, so the states differ only in their keys.
	unrelated := fsm.Op{Kind: fsm.Put, Key: []byte("unrelated")}
	for _, setup := range combinations(choices) {
		state := newTestState(t)
		prepared := state.runTxn(append(setup, unrelated)...)
		require.Equal(t, fsm.NoFailure, prepared.Failure)

		before := state.keySpace()
		response := state.run(messageOf(inbox.ScopeUser, op))
		all = append(all, observation{before: before, after: state.keySpace(), response: response})
	}
	return all
}

// combinations returns all lists that take one element from each of the choices.
func combinations[T any](choices [][]T) [][]T {
	lists := [][]T{nil}
	for _, choice := range choices {
		var longer [][]T
		for _, list := range lists {
			for _, element := range choice {
				longer = append(longer, append(slices.Clone(list), element))
			}
		}
		lists = longer
	}
	return lists
}
