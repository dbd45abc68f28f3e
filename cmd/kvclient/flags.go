package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/localcluster"
	"github.com/kvonce/kvonce/internal/secure"
	"github.com/kvonce/kvonce/internal/typed"
)

// flags makes the flag set of a command, and returns what runs once it has been read.
func (a *app) flags(c *command) (*pflag.FlagSet, runner) {
	fs := a.globalFlags(c.name)
	if c.writes {
		a.journalFlags(fs)
	}
	return fs, c.prepare(fs)
}

// everyFlag makes a set with the flags of all commands. Flags of one name are all with a value, or all without.
func (a *app) everyFlag() *pflag.FlagSet {
	all := a.globalFlags("")
	for _, c := range everyCommand() {
		fs, _ := a.flags(c)
		all.AddFlagSet(fs)
	}
	return all
}

// wantsJSON looks for --output wherever it stands, beside whatever else is wrong.
func (a *app) wantsJSON() bool {
	fs := cli.NewFlagSet("")
	fs.ParseErrorsAllowlist.UnknownFlagsHandling = pflag.IgnoreUnknownFlag
	output := fs.StringP("output", "o", "", "")
	_ = fs.Parse(a.args) // what is wrong is found again, and reported, when the command is known
	if fs.Changed("output") {
		return *output == "json"
	}
	return slices.Contains(a.env, "KVCLIENT_OUTPUT=json")
}

// globalFlags makes a flag set with the flags that all commands have.
func (a *app) globalFlags(name string) *pflag.FlagSet {
	fs := cli.NewFlagSet("kvclient " + name)
	fs.StringSliceVar(&a.endpoints, "endpoints", client.DefaultEndpoints, "client addresses of nodes, host:port")
	fs.StringVar(&a.tls.Authority, "tls-ca", "", "file with the authority of the nodes' certificates, in PEM: connections are encrypted then; if not given, that of 'kvnode local --secure' in this folder, for its nodes alone")
	fs.StringVar(&a.tls.Certificate, "tls-cert", "", "file with a certificate that says who calls")
	fs.StringVar(&a.tls.Key, "tls-key", "", "file with its key")
	fs.StringVar(&a.token, "token", "", "who asks, in a cluster with users; better in KVCLIENT_TOKEN, since others on this machine see flags")
	fs.StringVar(&a.tokenFile, "token-file", "", "file with the token")
	fs.DurationVar(&a.timeout, "timeout", 5*time.Second, "how long the whole command may wait for the cluster")
	fs.StringVarP(&a.output, "output", "o", "plain", "plain, json or table")
	return fs
}

// variables are the flags that the environment can set: how a command is run, never what it does.
var variables = []string{"endpoints", "tls-ca", "tls-cert", "tls-key", "token", "token-file", "timeout", "output", "journal", "journal-ttl", "consistency", "max-age"}

// parse reads flags, then the environment for those that weren't given.
func (a *app) parse(fs *pflag.FlagSet, args []string) error {
	if err := cli.Parse(fs, args); errors.Is(err, pflag.ErrHelp) {
		return err
	} else if err != nil {
		return &usageError{err}
	}
	file := fs.Changed("token-file") && !fs.Changed("token") // counts before the variable for the other
	env := cli.Environment{Prefix: "KVCLIENT_", Variables: a.env, Only: variables}
	if err := env.Fill(fs); err != nil {
		return &usageError{err}
	}
	if file {
		a.token = ""
	}
	return a.check(fs)
}

func (a *app) check(fs *pflag.FlagSet) error {
	switch a.output {
	case "plain", "json", "table":
	default:
		return usagef("%s is %q, must be plain, json or table", cli.Where(fs, "output"), a.output)
	}
	if a.timeout <= 0 {
		return usagef("%s is %v, must be positive", cli.Where(fs, "timeout"), a.timeout)
	}
	if f := fs.Lookup("journal"); f != nil && f.Changed && a.journal == "" {
		return usagef("--journal is empty; without a file the command would take effect each time it is run") // a variable that isn't set
	}
	endpoints, err := endpointsOf(a.endpoints)
	if err != nil {
		return usagef("%s: %w", cli.Where(fs, "endpoints"), err)
	}
	a.endpoints = endpoints
	if !fs.Changed("tls-ca") && a.tls == (secure.Files{}) {
		a.tls.Authority = localcluster.AuthorityFor(localcluster.DefaultDataDir, endpoints)
		a.found = a.tls.Authority != ""
	}
	a.identify()
	return a.encrypt()
}

// identify says who asks, if that was given.
func (a *app) identify() {
	if token := strings.TrimSpace(a.token); token != "" {
		a.identity = []client.Option{client.WithToken(token)}
	} else if a.tokenFile != "" {
		a.identity = []client.Option{client.WithTokenFile(a.tokenFile)}
	}
}

// encrypt reads the certificates, if connections are to be encrypted.
func (a *app) encrypt() error {
	if a.tls == (secure.Files{}) {
		return nil
	}
	if a.tls.Authority == "" || (a.tls.Certificate == "") != (a.tls.Key == "") {
		return usagef("--tls-cert and --tls-key belong together, and need --tls-ca")
	}
	config, err := secure.Caller(a.tls)
	if err != nil {
		return usagef("%w", err)
	}
	a.encryption = []client.Option{client.WithTLS(config)}
	return nil
}

// endpointsOf reads client addresses, each of which must be host:port.
func endpointsOf(texts []string) ([]string, error) {
	list, err := typed.Endpoints(texts...)
	if err != nil {
		return nil, err
	}
	for i, text := range list {
		if list[i], err = typed.Address(text); err != nil {
			return nil, fmt.Errorf("%q: %w", text, err)
		}
	}
	if len(list) == 0 {
		return nil, errors.New("no address is given, write host:port")
	}
	return list, nil
}
