//go:build linux

package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
)

const (
	// blackholeMAC is a hardware address that no interface has. Frames sent to it are silently
	// dropped.
	blackholeMAC = "02:00:00:00:00:99"
	// device is the name of a node's interface inside its namespace.
	device = "e0"
)

// netns is the network backend that gives each node its own namespace, with an interface on a
// shared bridge. Clients connect through the bridge too.
type netns struct {
	cluster *Cluster
	run     *run
	cut     map[pair]bool // the cuts currently installed
	usedNft bool          // whether nft rules were ever loaded
}

// bridge returns the name of the run's bridge, which is an interface in this process's namespace.
func (r *run) bridge() string { return "kvj" + r.ID + "b" }

// node returns the name of node i's namespace. The bridge end of its veth pair has the same name.
func (r *run) node(i int) string { return fmt.Sprintf("kvj%sn%d", r.ID, i) }

func (n *netns) namespace(i int) string {
	if i == 0 {
		return ""
	}
	return n.run.node(i)
}

func (n *netns) environment(int) []string { return nil }

func (n *netns) close() error { return nil }

func (n *netns) start(ctx context.Context) error {
	bridge := n.run.bridge()
	root := []string{
		"link add " + bridge + " type bridge",
		"addr add " + n.run.address(0) + "/24 dev " + bridge,
		"link set " + bridge + " up",
	}
	for i := 1; i <= n.run.Nodes; i++ {
		name := n.run.node(i)
		if err := runCommand(ctx, "", "ip", "netns", "add", name); err != nil {
			return err
		}
		root = append(root,
			fmt.Sprintf("link add %s type veth peer name %s netns %s", name, device, name),
			fmt.Sprintf("link set %s master %s up", name, bridge))
	}
	if err := ipBatch(ctx, "", root); err != nil {
		return err
	}
	for i := 1; i <= n.run.Nodes; i++ {
		if err := ipBatch(ctx, n.run.node(i), []string{
			"link set lo up",
			fmt.Sprintf("addr add %s/24 dev %s", n.run.address(i), device),
			"link set " + device + " up",
		}); err != nil {
			return err
		}
	}
	return nil
}

// removeNamespaces removes any of the run's namespaces and interfaces that still exist.
func removeNamespaces(ctx context.Context, r *run) (err error) {
	remove := func(path string, args ...string) {
		if _, e := os.Lstat(path); !errors.Is(e, fs.ErrNotExist) {
			err = errors.Join(err, runCommand(ctx, "", "ip", args...))
		}
	}
	for i := 1; i <= r.Nodes; i++ {
		name := r.node(i)
		remove("/sys/class/net/"+name, "link", "del", name)
		remove("/run/netns/"+name, "netns", "del", name)
	}
	remove("/sys/class/net/"+r.bridge(), "link", "del", r.bridge())
	return err
}

// ipBatch runs several ip commands in a namespace.
func ipBatch(ctx context.Context, namespace string, lines []string) error {
	var args []string
	if namespace != "" {
		args = []string{"-n", namespace}
	}
	return runCommand(ctx, strings.Join(lines, "\n")+"\n", "ip", append(args, "-batch", "-")...)
}

// runCommand runs a program with the given standard input and waits for it to exit.
func runCommand(ctx context.Context, input, name string, args ...string) error {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin = strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s%s", name, strings.Join(args, " "), err, bytes.TrimSpace(out), input)
	}
	return nil
}

func (n *netns) supports(l Link) error {
	if l.Delay+l.Jitter > 0 || l.Hold != "" {
		return fmt.Errorf("cluster: delay between namespaces: %w", errors.ErrUnsupported)
	}
	return nil
}

// apply cuts a link by adding a bogus entry to the sender's neighbor (ARP) table. It injects all
// other faults with nft.
func (n *netns) apply(ctx context.Context, all map[pair]Link, changed []pair) error {
	lines := map[int][]string{} // ip commands, keyed by the number of the sending node
	needsRules := false
	for _, p := range changed {
		needsRules = needsRules || all[p].Loss > 0 || all[p].Reset || all[p].Refuse
		if all[p].Cut != n.cut[p] {
			lines[p.from] = append(lines[p.from], n.neighborCommand(p, all[p].Cut))
			n.cut[p] = true // Treat the link as cut until the ip command has succeeded.
		}
	}
	for from, l := range lines {
		if err := ipBatch(ctx, n.namespace(from), l); err != nil {
			return err
		}
		for _, p := range changed {
			if p.from == from {
				n.cut[p] = all[p].Cut
			}
		}
	}
	if !needsRules && !n.usedNft {
		return nil
	}
	n.usedNft = true
	return n.loadRules(ctx, all)
}

// neighborCommand returns the ip command that cuts or heals a link.
func (n *netns) neighborCommand(p pair, cut bool) string {
	dev := device
	if p.from == 0 {
		dev = n.run.bridge()
	}
	if !cut {
		return fmt.Sprintf("neigh flush to %s dev %s nud permanent", n.run.address(p.to), dev)
	}
	return fmt.Sprintf("neigh replace %s lladdr %s dev %s nud permanent", n.run.address(p.to), blackholeMAC, dev)
}

// loadRules loads each node's nft rules for packet loss and resets. A link's rules are installed on
// the receiving node, or on the sending node if the clients are the receiver.
func (n *netns) loadRules(ctx context.Context, all map[pair]Link) error {
	for i := 1; i <= n.run.Nodes; i++ {
		var in, out string
		for p, l := range all {
			if p.to == i {
				in += nftRules("saddr", n.run.address(p.from), l)
			}
			if p.from == i && p.to == 0 {
				out += nftRules("daddr", n.run.address(0), l)
			}
		}
		table := "add table ip kvj\ndelete table ip kvj\ntable ip kvj {\n" +
			"chain in {\ntype filter hook input priority 0\n" + in + "}\n" +
			"chain out {\ntype filter hook output priority 0\n" + out + "}\n}\n"
		err := n.cluster.nodes[i-1].thread.do(func() error { return runCommand(ctx, table, "nft", "-f", "-") })
		if err != nil {
			return err
		}
	}
	return nil
}

func nftRules(addressField, address string, l Link) (text string) {
	if l.Loss > 0 {
		text += fmt.Sprintf("ip %s %s numgen random mod 1000 < %d counter drop\n", addressField, address, int(l.Loss*1000))
	}
	if l.Reset {
		text += fmt.Sprintf("ip %s %s meta l4proto tcp counter reject with tcp reset\n", addressField, address)
	}
	if l.Refuse {
		text += fmt.Sprintf("ip %s %s tcp flags & (syn | ack) == syn counter reject with tcp reset\n", addressField, address)
	}
	return text
}

// limit shapes the outgoing traffic on both ends of the node's veth pair.
func (n *netns) limit(ctx context.Context, i, bytesPerSecond int) error {
	name := n.run.node(i)
	var err error
	for _, end := range [][]string{{"-n", name, "qdisc"}, {"qdisc"}} {
		dev := device
		if end[0] == "qdisc" {
			dev = name
		}
		args := append(end, "del", "dev", dev, "root")
		if bytesPerSecond > 0 {
			args = append(end, "replace", "dev", dev, "root", "tbf", "rate", fmt.Sprintf("%dbps", bytesPerSecond),
				"burst", "32kb", "latency", "400ms")
		}
		err = errors.Join(err, runCommand(ctx, "", "tc", args...))
	}
	return err
}
