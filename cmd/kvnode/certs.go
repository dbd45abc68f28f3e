package main

import (
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/internal/wire/certs"
)

// certsOptions holds the flags of kvnode certs.
type certsOptions struct {
	dir, cluster string
	hosts        []string
	renew        bool
}

func (o *certsOptions) flags() *pflag.FlagSet {
	fs := newFlagSet("kvnode certs")
	fs.StringVar(&o.dir, "dir", "./kvonce-certs", "`directory` for the CA, certificates and private keys")
	fs.StringVar(&o.cluster, "cluster-name", "kvonce", "cluster `name` for the subject of the CA certificate")
	fs.StringSliceVar(&o.hosts, "host", nil, "comma-separated `list` of the node's DNS names and IP addresses")
	fs.BoolVar(&o.renew, "renew", false, "replace an existing node or client certificate and its key")
	return fs
}

// runCerts creates a CA or issues a certificate.
func (m *Main) runCerts(args []string) error {
	var o certsOptions
	fs := o.flags()
	if err := parse(fs, args, m.Env); errors.Is(err, pflag.ErrHelp) {
		return m.help([]string{"certs"})
	} else if err != nil {
		return err
	}
	var hosts []string
	for _, h := range o.hosts {
		hosts = append(hosts, typed.List(h)...)
	}
	if i := slices.IndexFunc(hosts, invalidHost); i >= 0 {
		return usagef("--host: %q is not a DNS name or IP address; omit the scheme, port and brackets", hosts[i])
	}
	switch subcommand, names := fs.Arg(0), fs.Args(); {
	case subcommand == "init" && len(names) == 1:
		return m.printCertFiles(o.dir, "ca", certs.Init(o.dir, o.cluster))
	case subcommand == "node" && len(names) == 2 && len(hosts) == 0:
		return usagef("kvnode certs node %s needs --host with the node's DNS names and IP addresses", names[1])
	case subcommand == "node" && len(names) == 2:
		return m.printCertFiles(o.dir, names[1], o.issue(names[1], certs.Node, hosts))
	case subcommand == "client" && len(names) == 2:
		return m.printCertFiles(o.dir, names[1], o.issue(names[1], certs.Client, nil))
	}
	return badSubcommand("certs", fs.Arg(0), "init", "node NAME --host HOST", "client NAME")
}

// invalidHost reports whether host is clearly neither a DNS name nor an IP address. A certificate
// could be issued for such a host, but no client could connect to that host.
func invalidHost(host string) bool {
	return net.ParseIP(host) == nil && strings.ContainsAny(host, ":/[] ")
}

func (o *certsOptions) issue(name string, kind certs.Kind, hosts []string) error {
	if o.renew {
		return certs.Renew(o.dir, name, kind, hosts)
	}
	err := certs.Issue(o.dir, name, kind, hosts)
	if errors.Is(err, certs.ErrExists) && name != "ca" {
		return fmt.Errorf("%w; --renew replaces it", err)
	}
	return err
}

// printCertFiles prints the paths of the new certificate and key if err is nil. It returns err.
func (m *Main) printCertFiles(dir, name string, err error) error {
	if err == nil {
		m.out.Printf("%s\n%s\n", filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key"))
	}
	return err
}
