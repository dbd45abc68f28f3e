// Command javaapi compares the Java client and the Spring Boot starter with those of every release.
// It fails if a public class or a configuration property was removed or changed incompatibly.
//
// Its arguments are a directory with the JARs of japicmp, and a copy of sdk/java that Maven has
// packaged. ".ci/spring api" prepares both.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/internal/testkit/released"
	"github.com/kvonce/kvonce/internal/testkit/slow"
)

// withJava lists the releases that have the Java libraries, which came with feature level 5.
var withJava = slow.OldestAndNewest(released.Supporting(5))

// optionalElements lists, by release, the annotation elements with a default value that it lacks.
// Adding one is compatible (JLS, chapter 13), but japicmp reports it as a new abstract method.
var optionalElements = map[string]string{
	"0.5.0": "io.kvonce.spring.Once#giveUpOn();io.kvonce.spring.Once#waitOn()",
}

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: javaapi JAPICMP_DIR BUILD_DIR")
		os.Exit(2)
	}
	for _, version := range withJava {
		if err := check(context.Background(), version, os.Args[1], os.Args[2]); err != nil {
			fmt.Fprintf(os.Stderr, "javaapi: compare with %s: %v\n", released.Numbers[version], err)
			os.Exit(1)
		}
		fmt.Println("the Java libraries are compatible with", released.Numbers[version])
	}
}

func check(ctx context.Context, version, japicmp, current string) (err error) {
	source, err := os.MkdirTemp("", "kvonce-released-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(source)) }()
	if err := released.Source(ctx, version, source); err != nil {
		return err
	}
	old := filepath.Join(source, "sdk", "java")
	err = run(ctx, "mvn", "--batch-mode", "--quiet", "--strict-checksums", "--file", old, "-Dmaven.test.skip", "package")
	if err != nil {
		return err
	}
	return errors.Join(compareClasses(ctx, japicmp, old, current, optionalElements[released.Numbers[version]]),
		compareProperties(os.DirFS(old), os.DirFS(current)))
}

func compareClasses(ctx context.Context, japicmp, old, current, exclude string) error {
	was, oldErr := jars(old)
	now, currentErr := jars(current)
	if err := errors.Join(oldErr, currentErr); err != nil {
		return err
	}
	args := []string{"-XX:TieredStopAtLevel=1", "-cp", filepath.Join(japicmp, "*"), "japicmp.JApiCmp",
		"--old", was, "--new", now, "--ignore-missing-classes", // those of Spring
		"--only-modified", "--error-on-binary-incompatibility", "--error-on-source-incompatibility"}
	if exclude != "" {
		args = append(args, "--exclude", exclude)
	}
	return run(ctx, "java", args...)
}

// jars lists the libraries of a build in the format of japicmp.
func jars(build string) (string, error) {
	var paths []string
	for _, module := range []string{"client", "spring-boot-starter"} {
		pattern := filepath.Join(build, module, "target", "kvonce-*.jar")
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) != 1 {
			return "", fmt.Errorf("%s must match one file, but matches %q", pattern, found)
		}
		paths = append(paths, found[0])
	}
	return strings.Join(paths, ";"), nil
}

func run(ctx context.Context, name string, args ...string) error {
	if output, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, output)
	}
	return nil
}
