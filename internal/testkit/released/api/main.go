// Command api compares the current exported Go API with the API of the oldest and the newest
// release, or of all with KVONCE_FULL_TESTS. It fails if an exported name was removed or changed
// incompatibly.
package main

import (
	"context"
	"fmt"
	"go/types"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "api:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	current, err := load(ctx, ".")
	if err != nil {
		return err
	}
	for _, version := range slow.OldestAndNewest(released.Versions) {
		old, err := loadReleased(ctx, version)
		if err != nil {
			return err
		}
		breaks, err := compare(old, current)
		if err != nil {
			return err
		}
		if len(breaks) > 0 {
			return fmt.Errorf("incompatible API changes since %s:\n%s", released.Numbers[version], strings.Join(breaks, "\n"))
		}
		fmt.Printf("%d packages are compatible with %s\n", len(old.packages), released.Numbers[version])
	}
	return nil
}

// compare lists the API changes that could break existing programs.
//
// apidiff takes a type that has moved to another package for a different type, even if an alias
// remains. So the release is compared as if it already had those aliases, and each moved type is
// compared with its released declaration separately.
func compare(old, current *module) ([]string, error) {
	moves := findMoves(old, current)
	aliased, err := old.exports.read(moves.aliases())
	if err != nil {
		return nil, err
	}
	return append(breakingChanges(aliased, current), moves.breakingChanges()...), nil
}

func breakingChanges(old, current *module) (list []string) {
	for _, path := range slices.Sorted(maps.Keys(old.packages)) {
		if current.packages[path] == nil {
			list = append(list, path+": removed")
			continue
		}
		for _, change := range incompatibilities(old.packages[path], current.packages[path]) {
			list = append(list, path+"."+change)
		}
	}
	return list
}

func incompatibilities(old, current *types.Package) (messages []string) {
	for _, c := range apidiff.Changes(old, current).Changes {
		if !c.Compatible && !allowedGrowth(c.Message) && !replacesInternalStore(c.Message) &&
			!movesInternalPackage(c.Message) {
			messages = append(messages, c.Message)
		}
	}
	return messages
}

// internalDirectories matches the directories of an internal package in a qualified type name.
var internalDirectories = regexp.MustCompile(`/internal/(\w+/)*`)

// parseChange splits apidiff's report of a changed type. The types are empty for any other report.
func parseChange(message string) (name, from, to string) {
	name, change, _ := strings.Cut(message, ": changed from ")
	from, to, _ = strings.Cut(change, " to ")
	return name, from, to
}

// movesInternalPackage reports whether a type has changed only in the directory of an internal
// package. No program could import that package by either path.
func movesInternalPackage(message string) bool {
	_, from, to := parseChange(message)
	flatten := func(s string) string { return internalDirectories.ReplaceAllString(s, "/internal/") }
	return from != to && flatten(from) == flatten(to)
}

// internalStore matches the type of a parameter of client.RunStore and client.ReplayStore in 0.4.0.
var internalStore = regexp.MustCompile(`[\w./]+/client/internal/store\.Store\[[\w./]+\]`)

// replacesInternalStore reports whether only that parameter has changed. No program could pass one.
func replacesInternalStore(message string) bool {
	name, from, to := parseChange(message)
	if (name != "RunStore" && name != "ReplayStore") || !internalStore.MatchString(from) {
		return false
	}
	unqualified := strings.NewReplacer("github.com/kvonce/kvonce/client/consume.", "")
	return unqualified.Replace(internalStore.ReplaceAllString(from, "Store")) == unqualified.Replace(to)
}

// stubMethod matches the report of a method that was added to a generated gRPC client interface.
// Such an addition is compatible, because only generated code implements these interfaces.
var stubMethod = regexp.MustCompile(`^(KV|Cluster|Peer|Admin)Client\.\w+: added$`)

// allowedGrowth reports whether message describes an increase or addition that is allowed, although
// apidiff considers it incompatible.
func allowedGrowth(message string) bool {
	var from, to int
	for _, format := range []string{
		"Settings: changed from [%d]uint64 to [%d]uint64",
		"FeatureLevel: value changed from %d to %d",
		"MaxCode: value changed from %d to %d", // it is defined as the highest code
	} {
		if _, err := fmt.Sscanf(message, format, &from, &to); err == nil {
			return to > from
		}
	}
	return stubMethod.MatchString(message)
}
