package breadth

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kvonce/kvonce/bench/internal/program"
)

// build prepares the servers, and the drivers of the selected interfaces.
func (b *benchmark) build(ctx context.Context) error {
	if err := b.Build(ctx, program.Kvnode, program.Etcd); err != nil {
		return err
	}
	for _, i := range b.interfaces {
		log.Printf("preparing the driver for %s", i.name)
		if err := i.build(driverBuilder{ctx, b.Bin}); err != nil {
			return err
		}
	}
	return nil
}

// driverBuilder builds drivers in the directory bin. It writes nothing into the checkout.
type driverBuilder struct {
	ctx context.Context
	bin string
}

func (b driverBuilder) path(name string) string { return filepath.Join(b.bin, name) }

var (
	goDriver = program.Program{Name: "driver", Module: program.BenchModule, Package: "./drivers/golang"}
	kvclient = program.Program{Name: "kvclient", Module: program.RootModule, Package: "./cmd/kvclient"}
	etcdctl  = program.Program{Name: "etcdctl", Module: program.BenchModule, Package: "go.etcd.io/etcd/etcdctl/v3"}
)

func (b driverBuilder) goDriver() error { return program.Build(b.ctx, b.bin, goDriver) }

func (b driverBuilder) commandLineClients() error {
	return program.Build(b.ctx, b.bin, kvclient, etcdctl, goDriver)
}

// python installs the SDK as a user would, so that it gets the dependencies that it declares.
func (b driverBuilder) python() error {
	const requirements, sdk = "drivers/python/requirements.txt", "../sdk/python"
	pip := []string{b.path("python/bin/pip"), "install", "--quiet"}
	return b.runIfChanged("python", []string{requirements, sdk + "/pyproject.toml", sdk + "/src"},
		[]string{"python3", "-m", "venv", b.path("python")},
		append(pip, "--requirement", requirements, sdk))
}

func (b driverBuilder) typescript() error {
	const driver, sdk = "drivers/typescript", "../sdk/typescript"
	dir := b.path("typescript")
	installed := filepath.Join(dir, "node_modules/kvonce")
	err := b.runIfChanged("npm", []string{driver + "/package-lock.json"},
		[]string{"mkdir", "-p", dir},
		[]string{"cp", driver + "/package.json", driver + "/package-lock.json", dir},
		[]string{"npm", "ci", "--prefix", dir, "--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund"})
	if err != nil {
		return err
	}
	return b.runIfChanged("typescript", []string{driver, sdk + "/package.json", sdk + "/src"},
		[]string{"cp", driver + "/driver.mjs", dir},
		[]string{"mkdir", "-p", installed},
		[]string{"cp", sdk + "/package.json", installed},
		[]string{filepath.Join(dir, "node_modules/.bin/tsc"), "--project", sdk, "--outDir", filepath.Join(installed, "dist"),
			"--noCheck", "--typeRoots", filepath.Join(dir, "node_modules/@types")})
}

func (b driverBuilder) java() error {
	const driver, sdk = "drivers/java", "../sdk/java/client/src/main/java"
	err := b.runIfChanged("maven", []string{driver + "/pom.xml"},
		[]string{"rm", "-rf", b.path("java/lib")},
		[]string{"mvn", "--batch-mode", "--strict-checksums", "--file", driver,
			"dependency:copy-dependencies", "-DoutputDirectory=" + b.path("java/lib")})
	if err != nil {
		return err
	}
	return b.runIfChanged("java", []string{driver, sdk},
		[]string{"rm", "-rf", b.path("java/classes")},
		[]string{"javac", "-cp", javaClassPath(b.bin), "-d", b.path("java/classes"), "-encoding", "UTF-8",
			"-sourcepath", driver + ":" + sdk, driver + "/Driver.java"})
}

func javaClassPath(bin string) string {
	return filepath.Join(bin, "java/classes") + ":" + filepath.Join(bin, "java/lib/*")
}

// runIfChanged runs the commands, unless a step of this name has succeeded with the same sources.
func (b driverBuilder) runIfChanged(step string, sources []string, commands ...[]string) error {
	digest, err := digestOf(sources)
	if err != nil {
		return err
	}
	stamp := b.path(step + ".sha256")
	if built, err := os.ReadFile(stamp); err == nil && string(built) == digest {
		return nil
	}
	if err := os.RemoveAll(stamp); err != nil {
		return err
	}
	for _, command := range commands {
		if output, err := exec.CommandContext(b.ctx, command[0], command[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w\n%s", strings.Join(command, " "), err, output)
		}
	}
	return os.WriteFile(stamp, []byte(digest), 0o600)
}

// digestOf returns a hash of the names and contents of files and directories.
func digestOf(sources []string) (string, error) {
	hash := sha256.New()
	for _, source := range sources {
		err := filepath.WalkDir(source, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			content, err := os.ReadFile(path)
			fmt.Fprintf(hash, "%s %x\n", path, sha256.Sum256(content))
			return err
		})
		if err != nil {
			return "", err
		}
	}
	return fmt.Sprintf("%x", hash.Sum(nil)), nil
}
