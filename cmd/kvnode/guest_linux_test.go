package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvonce/kvonce/internal/testkit/freeport"
	"github.com/kvonce/kvonce/internal/testkit/released"
)

// Three hosts with systemd follow the manual, and resume by themselves after each fault. The steps
// are the functions of testdata/guest.sh.
func TestHostsInAGuest(t *testing.T) {
	image := os.Getenv("KVONCE_TEST_GUEST")
	if image == "" {
		t.Skip("'.ci/run guest' builds the guest and runs this test")
	}
	files := filesForGuest(t)
	g := newGuest(t, image)
	g.boot()
	g.upload(files)
	g.run("install_cluster", "enable_backup", "start_ledger", "upgrade", "send_sighup", "invalid_configuration")
	g.run("fill_and_free_disk", "stop_backup_share")
	g.shutDown()
	g.boot()
	g.run("run_without_backup_share")
	g.cutPower()
	g.boot()
	g.run("serves_and_backs_up", "verify_as_a_service", "balance_ledger", "compose")
}

var blocksForGuest = map[string][]string{
	installPage: {"install-certificates", "install-node", "install-start", "install-token", "install-connect",
		"install-application", "install-capacity", "install-verify", "install-result"},
	backupPage:                   {"backup-user", "backup-directory", "backup-enable"},
	containersPage:               {"docker-build", "docker-compose"},
	"docs/operations/upgrade.md": {"upgrade-package"},
}

// filesForGuest returns the directory that becomes /mnt/check.
func filesForGuest(t *testing.T) string {
	dir := t.TempDir()
	old, err := released.Build(t.Context(), released.Latest, t.TempDir())
	require.NoError(t, err)
	current := currentPrograms(t)
	require.NoError(t, os.Rename(makePackages(t, releasedSource(t, released.Latest), old, "1.0.0"), dir+"/released.deb"))
	require.NoError(t, os.Rename(makePackages(t, repository, current, "2.0.0"), dir+"/current.deb"))
	requireCommand(t, "cp", current.Node, current.Client, "testdata/guest.sh", dir)
	require.NoError(t, os.CopyFS(dir+"/clone/deploy", os.DirFS(deploy)))
	require.NoError(t, os.Mkdir(dir+"/manual", 0o755))
	for page, markers := range blocksForGuest {
		for _, marker := range markers {
			require.NoError(t, os.WriteFile(dir+"/manual/"+marker, []byte(guideStep(t, page, marker)), 0o644))
		}
	}
	return dir
}

// guestTimeout limits a boot or a step, in real time.
const guestTimeout = 20 * time.Minute

// guest is a virtual machine that cannot open connections. The only way in is SSH, on loopback.
type guest struct {
	t      *testing.T
	image  string // the directory that .ci/guest-image has filled
	port   int
	drives []string
	qemu   *program
}

func newGuest(t *testing.T, image string) *guest {
	dir := t.TempDir()
	g := &guest{t: t, image: image, port: freeport.Block(t) + 1, drives: []string{dir + "/system.img"}}
	requireCommand(t, "cp", "--sparse=always", image+"/system.img", dir)
	for _, label := range []string{"n1", "n2", "n3", "backup"} {
		disk := filepath.Join(dir, label+".img")
		requireCommand(t, "mke2fs", "-q", "-t", "ext4", "-L", label, disk, "10G")
		g.drives = append(g.drives, disk)
	}
	return g
}

// With -icount, the guest's clock counts instructions, so it sees a 1 GHz CPU however slow the
// emulation is. That keeps the timeouts of Raft and systemd meaningful.
func (g *guest) boot() {
	cmd := exec.Command("qemu-system-x86_64", "-accel", "tcg", "-icount", "shift=0", "-cpu", "Westmere", "-m", "6400",
		"-nodefaults", "-display", "none", "-serial", "stdio", "-device", "virtio-rng-pci",
		"-nic", fmt.Sprintf("user,model=virtio-net-pci,restrict=on,ipv6=off,hostfwd=tcp:127.0.0.1:%d-:22", g.port),
		"-kernel", g.image+"/kernel", "-initrd", g.image+"/initrd",
		"-append", "root=/dev/vda rw console=ttyS0 net.ifnames=0 apparmor=0 quiet "+
			"mitigations=off nokaslr norandmaps init_on_alloc=0") // These speed up the emulation.
	for _, disk := range g.drives {
		cmd.Args = append(cmd.Args, "-drive", "format=raw,if=virtio,file="+disk)
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	g.qemu = startCommand(g.t, cmd)
	for deadline := time.Now().Add(guestTimeout); g.ssh("true").Run() != nil; time.Sleep(5 * time.Second) {
		require.True(g.t, time.Now().Before(deadline) && !hasExited(cmd.Process.Pid), "no boot: %s", &g.qemu.out)
	}
}

func (g *guest) shutDown() {
	_ = g.ssh("systemctl poweroff").Run() // The connection may close first.
	require.Eventually(g.t, func() bool { return hasExited(g.qemu.cmd.Process.Pid) }, guestTimeout, time.Second)
	g.qemu.requireExit(0)
}

// cutPower loses whatever the guest's kernel has not written to its disks.
func (g *guest) cutPower() {
	g.qemu.signal(syscall.SIGKILL)
	<-g.qemu.done
}

func (g *guest) ssh(command string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(g.t.Context(), guestTimeout)
	g.t.Cleanup(cancel)
	return exec.CommandContext(ctx, "ssh", "-F", "none", "-p", fmt.Sprint(g.port), "-i", g.image+"/key",
		"-oIdentitiesOnly=yes", "-oBatchMode=yes", "-oLogLevel=error", "-oConnectTimeout=60",
		"-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "root@127.0.0.1", command)
}

func (g *guest) upload(dir string) {
	path := filepath.Join(g.t.TempDir(), "files.tar")
	requireCommand(g.t, "tar", "-C", dir, "-cf", path, ".")
	archive, err := os.Open(path)
	require.NoError(g.t, err)
	defer archive.Close()
	cmd := g.ssh("mkdir /mnt/check && tar -xm -C /mnt/check")
	cmd.Stdin = archive
	out, err := cmd.CombinedOutput()
	require.NoError(g.t, err, "%s", out)
}

func (g *guest) run(steps ...string) {
	for _, step := range steps {
		started := time.Now()
		out, err := g.ssh("bash /mnt/check/guest.sh " + step).CombinedOutput()
		if err != nil {
			logs, _ := g.ssh("bash /mnt/check/guest.sh show_logs").Output()
			g.t.Fatalf("%s\n%s\n%s: %v", logs, out, step, err)
		}
		g.t.Logf("%s passed in %s", step, time.Since(started).Round(time.Second))
	}
}
