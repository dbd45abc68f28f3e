package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/fsm"
	"github.com/kvonce/kvonce/transport/kvoncev1"
)

// publicInterface lists everything that users may depend on, one item per line, as reported by the
// programs themselves: commands, flags, settings, exit codes, HTTP, JSON, metrics and the protocol.
// As a side effect, it sends the requests in the session list, so the node must be new.
func (n *node) publicInterface(ctx context.Context) ([]string, error) {
	list := protocol()
	for _, s := range fsm.SettingInfos() {
		list = append(list, "setting "+s.Name)
	}
	for _, f := range []func(context.Context) ([]string, error){n.nodeHelp, n.clientCommands, n.sessionResponses, n.openAPI, n.metrics} {
		more, err := f(ctx)
		if err != nil {
			return nil, err
		}
		list = append(list, more...)
	}
	slices.Sort(list)
	return slices.Compact(list), nil
}

// sessionResponses runs the session and lists the status code and JSON fields of each response.
func (n *node) sessionResponses(ctx context.Context) (list []string, err error) {
	// Register a client, so that "kvclient clients" has a client to list.
	c, err := client.Open(ctx, client.WithEndpoints(n.clients), client.WithEagerRegistration())
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	list, err = n.responses(ctx, slices.Concat(session, reads, levelTwo, levelThree, levelThreeReads, levelFour,
		levelFourReads, levelFive, levelSix, levelSixReads, levelSeven, levelSevenReads, levelEight, levelEightReads))
	if err != nil {
		return nil, err
	}
	if _, err := c.Lock(ctx, "inspected", client.LockTTL(client.MaxLockTTL)); err != nil { // Close releases it.
		return nil, err
	}
	more, err := n.responses(ctx, inspection)
	return append(list, more...), err
}

func (n *node) responses(ctx context.Context, steps []step) (list []string, err error) {
	for _, s := range steps {
		a, err := n.do(ctx, s)
		if err != nil {
			return nil, err
		}
		name := s.Request
		if s.Key != "" {
			name += " with Idempotency-Key"
		}
		list = append(list, fmt.Sprintf("%s: %d", name, a.Code))
		var body any
		if json.Unmarshal([]byte(a.Text), &body) == nil {
			list = append(list, fields(name+": ", body)...)
		}
	}
	return list, nil
}

// fields lists the fields of a JSON value with their types.
func fields(path string, value any) (list []string) {
	switch v := value.(type) {
	case map[string]any:
		for name, inner := range v {
			list = append(list, fields(path+"."+name, inner)...)
		}
	case []any:
		for _, inner := range v {
			list = append(list, fields(path+"[]", inner)...)
		}
	default:
		list = append(list, fmt.Sprintf("%s %T", strings.TrimSpace(path), v))
	}
	return list
}

var (
	flagLine = regexp.MustCompile(`(?m)^ +(?:-\w, )?(--[a-z-]+)`)
	codeLine = regexp.MustCompile(`(?m)^  (\d+) +\w`)
)

// nodeHelp lists the flags and exit codes in kvnode's help text.
func (n *node) nodeHelp(ctx context.Context) (list []string, err error) {
	for _, command := range []string{"", " local", " admin", " backup", " certs", " config", " restore", " recover"} {
		help, err := n.do(ctx, step{Request: "kvnode help" + command})
		if err != nil {
			return nil, err
		}
		for _, m := range flagLine.FindAllStringSubmatch(help.Text, -1) {
			list = append(list, "kvnode"+command+" "+m[1])
		}
		for _, m := range codeLine.FindAllStringSubmatch(help.Text, -1) {
			list = append(list, "kvnode"+command+" exits with "+m[1])
		}
	}
	return list, nil
}

// clientCommands lists kvclient's commands, flags and exit codes. The commands and flags are taken
// from the shell completion.
func (n *node) clientCommands(ctx context.Context) (list []string, err error) {
	help, err := n.do(ctx, step{Request: "kvclient help"})
	if err != nil {
		return nil, err
	}
	for _, m := range codeLine.FindAllStringSubmatch(help.Text, -1) {
		list = append(list, "kvclient exits with "+m[1])
	}
	commands, err := n.complete(ctx, "")
	for _, command := range commands {
		words, completeErr := n.complete(ctx, command, "")
		err = errors.Join(err, completeErr)
		if command == "help" { // The completions for "help" only repeat the list of commands.
			words = nil
		}
		for _, c := range append([]string{""}, words...) {
			flags, completeErr := n.complete(ctx, append(strings.Fields(command+" "+c), "--")...)
			err = errors.Join(err, completeErr)
			name := strings.TrimSpace("kvclient " + command + " " + c)
			list = append(list, name)
			for _, f := range flags {
				list = append(list, name+" "+f)
			}
		}
	}
	return list, err
}

func (n *node) complete(ctx context.Context, words ...string) ([]string, error) {
	a, err := n.run(ctx, n.programs.Client, step{}, append([]string{"__complete"}, words...)...)
	return strings.Fields(a.Text), err
}

var (
	metricType  = regexp.MustCompile(`(?m)^# TYPE (kvonce_\w+) (\w+)`)
	metricLabel = regexp.MustCompile(`(?m)^(kvonce_\w+)\{(\w+)=`)
)

// metrics lists the node's metrics. It omits the Raft library's metrics, which appear only after
// certain events.
func (n *node) metrics(ctx context.Context) (list []string, err error) {
	page, err := n.do(ctx, step{Request: "GET /metrics"})
	for _, m := range slices.Concat(metricType.FindAllStringSubmatch(page.Text, -1), metricLabel.FindAllStringSubmatch(page.Text, -1)) {
		if !strings.HasPrefix(m[1], "kvonce_raft_") {
			list = append(list, "metric "+m[1]+" "+m[2])
		}
	}
	return list, err
}

// protocol lists the protobuf messages, enums and services.
func protocol() (list []string) {
	protoregistry.GlobalFiles.RangeFilesByPackage(kvoncev1.Code_OK.Descriptor().ParentFile().Package(), func(f protoreflect.FileDescriptor) bool {
		list = append(list, enums(f.Enums())...)
		list = append(list, messages(f.Messages())...)
		for i := range f.Services().Len() {
			for j := range f.Services().Get(i).Methods().Len() {
				m := f.Services().Get(i).Methods().Get(j)
				list = append(list, fmt.Sprintf("proto %s takes %s, streams %t, returns %s, streams %t", m.FullName(),
					m.Input().FullName(), m.IsStreamingClient(), m.Output().FullName(), m.IsStreamingServer()))
			}
		}
		return true
	})
	return list
}

func enums(all protoreflect.EnumDescriptors) (list []string) {
	for i := range all.Len() {
		for j := range all.Get(i).Values().Len() {
			v := all.Get(i).Values().Get(j)
			list = append(list, fmt.Sprintf("proto %s %s = %d", all.Get(i).FullName(), v.Name(), v.Number()))
		}
	}
	return list
}

func messages(all protoreflect.MessageDescriptors) (list []string) {
	for i := range all.Len() {
		m := all.Get(i)
		list = append(list, enums(m.Enums())...)
		list = append(list, messages(m.Messages())...)
		for j := range m.Fields().Len() {
			list = append(list, fmt.Sprintf("proto %s = %d %s", m.Fields().Get(j).FullName(), m.Fields().Get(j).Number(), fieldType(m.Fields().Get(j))))
		}
	}
	return list
}

func fieldType(f protoreflect.FieldDescriptor) string {
	t := fmt.Sprint(f.Cardinality(), " ", f.Kind())
	if f.Message() != nil {
		t += fmt.Sprint(" ", f.Message().FullName())
	}
	if f.Enum() != nil {
		t += fmt.Sprint(" ", f.Enum().FullName())
	}
	if f.ContainingOneof() != nil {
		t += fmt.Sprint(" in ", f.ContainingOneof().Name())
	}
	return t
}
