package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/pflag"

	"github.com/kvonce/kvonce/client"
	"github.com/kvonce/kvonce/internal/cli"
	"github.com/kvonce/kvonce/internal/cli/localcluster"
	"github.com/kvonce/kvonce/internal/sys/typed"
	"github.com/kvonce/kvonce/internal/wire/secure"
)

// flags returns a command's flag set, and the function to run after the flags are parsed.
func (a *app) flags(c *command) (*pflag.FlagSet, runner) {
	fs := a.globalFlags(c.name)
	if c.writes {
		a.journalFlags(fs)
		fs.StringVar(&a.fence, "fence", "", "fail unless this lock `key` still holds its lock; see 'kvclient help lock'")
	}
	return fs, c.prepare(fs)
}

// allFlags returns a flag set with the flags of all commands. Flags that share a name must agree on
// whether they take a value, except as commandFirst allows.
func (a *app) allFlags() *pflag.FlagSet {
	all := a.globalFlags("")
	for _, c := range allCommands() {
		fs, _ := a.flags(c)
		all.AddFlagSet(fs)
	}
	return all
}

// commandFirst moves the command's name in front of the flags. It may need two attempts, because
// --count is a switch for list, but takes a value for watch.
func (a *app) commandFirst(args []string) ([]string, error) {
	if words := a.wordAfterGlobalFlags(args); len(words) > 0 {
		return words, nil
	}
	if words, _ := cli.CommandFirst(a.allFlags(), args); len(words) > 0 && words[0] == "list" {
		return words, nil
	}
	all := a.allFlags()
	all.Lookup("count").NoOptDefVal = ""
	return cli.CommandFirst(all, args)
}

// subcommandFirst moves a subcommand's name in front of the flags. The result is empty if there is
// no such name.
func (a *app) subcommandFirst(args []string) []string {
	if words := a.wordAfterGlobalFlags(args); len(words) > 0 {
		return words
	}
	words, _ := cli.CommandFirst(a.allFlags(), args) // The group's own flags report any error.
	return words
}

// wordAfterGlobalFlags moves the first word in front of the flags, if only global flags precede it.
// Otherwise the result is empty. That saves defining the flags of all commands, which would be a
// large part of a short run.
func (a *app) wordAfterGlobalFlags(args []string) []string {
	words, _ := cli.CommandFirst(a.globalFlags(""), args) // The caller tries again with all flags.
	return words
}

// wantsJSON reports whether JSON output was requested, even if the command line is otherwise
// invalid.
func (a *app) wantsJSON() bool {
	fs := cli.NewFlagSet("")
	fs.ParseErrorsAllowlist.UnknownFlagsHandling = pflag.IgnoreUnknownFlag
	output := fs.StringP("output", "o", "", "")
	json := fs.Bool("json", false, "")
	_ = cli.Parse(fs, a.args) // errors are reported later, when the command is known
	_ = a.environment().Fill(fs)
	return *json || typed.Name(*output) == "json"
}

func (a *app) environment() *cli.Environment {
	return &cli.Environment{Prefix: "KVCLIENT_", Variables: a.env, Only: envFlags}
}

// globalFlags returns a flag set with the flags common to all commands.
func (a *app) globalFlags(name string) *pflag.FlagSet {
	fs := cli.NewFlagSet("kvclient " + name)
	fs.StringSliceVar(&a.endpoints, "endpoints", client.DefaultEndpoints, "comma-separated `list` of node client addresses (host:port)")
	fs.StringVar(&a.tls.Authority, "tls-ca", "", "CA certificate `file` (PEM), which enables TLS; found automatically "+
		"for a 'kvnode local --secure' cluster in the current directory")
	fs.StringVar(&a.tls.Certificate, "tls-cert", "", "client certificate `file`, for authentication without a token")
	fs.StringVar(&a.tls.Key, "tls-key", "", "private key `file` for --tls-cert")
	fs.StringVar(&a.caller.token, "token", "", "authentication token; prefer KVCLIENT_TOKEN, since ps shows flags")
	fs.StringVar(&a.caller.file, "token-file", "", "`file` that contains the authentication token")
	fs.DurationVar(&a.timeout, "timeout", 5*time.Second, "maximum time to wait for the cluster; a long listing renews it for each page")
	fs.StringVarP(&a.output, "output", "o", "plain", "output `format`: plain, json or table")
	cli.Enum(fs, "output", flagValues["--output"]...)
	fs.Bool("json", false, "same as --output json")
	return fs
}

// envFlags lists the flags that environment variables can set. They affect only how a command runs,
// never what it does.
var envFlags = []string{"endpoints", "tls-ca", "tls-cert", "tls-key", "token", "token-file", "timeout", "output", "journal", "journal-ttl", "consistency", "max-age"}

// parse parses the flags, and reads the values of unset flags from the environment.
func (a *app) parse(fs *pflag.FlagSet, args []string) error {
	if err := cli.Parse(fs, args); errors.Is(err, pflag.ErrHelp) {
		return err
	} else if err != nil {
		return &usageError{err}
	}
	if err := a.environment().Fill(fs); err != nil {
		return &usageError{err}
	}
	if json, _ := fs.GetBool("json"); json {
		a.output = "json"
	}
	return a.check(fs)
}

func (a *app) check(fs *pflag.FlagSet) error {
	if f := fs.Lookup("save-token"); f != nil && f.Changed && (f.Value.String() == "" || f.Value.String() == "-") {
		return usagef("--save-token requires a file name; omit it to print the token")
	}
	if a.timeout <= 0 {
		return usagef("%s is %v, must be positive", cli.Where(fs, "timeout"), a.timeout)
	}
	if f := fs.Lookup("journal"); f != nil && f.Changed && a.journal == "" {
		return usagef("--journal is empty; give a file name, or each rerun would apply the write again")
	}
	if fs.Changed("fence") && a.fence == "" {
		return usagef("--fence is empty; KVONCE_LOCK_KEY is set only for a command that 'kvclient lock' runs")
	}
	if a.fence != "" && !lockKeyPattern.MatchString(a.fence) {
		return usagef(`--fence %q is not a lock key; pass "$KVONCE_LOCK_KEY", not the token or the lock's name`, a.fence)
	}
	endpoints, err := parseEndpoints(a.endpoints)
	if err != nil {
		return usagef("%s: %w", cli.Where(fs, "endpoints"), err)
	}
	a.endpoints = endpoints
	if !fs.Changed("tls-ca") && a.tls == (secure.Files{}) {
		a.tls.Authority = localcluster.AuthorityFor(localcluster.DefaultDataDir, endpoints)
		a.autoDetectedCA = a.tls.Authority != ""
	}
	a.caller.choose(fs, a.env)
	return a.loadTLS()
}

// loadTLS loads the certificates if TLS is configured.
func (a *app) loadTLS() error {
	if a.tls == (secure.Files{}) {
		return nil
	}
	if a.tls.Authority == "" || (a.tls.Certificate == "") != (a.tls.Key == "") {
		return usagef("--tls-cert and --tls-key must be used together, and require --tls-ca")
	}
	config, err := secure.Caller(a.tls)
	if err != nil {
		return usagef("%w", err)
	}
	if len(config.Certificates) > 0 && config.Certificates[0].Leaf != nil {
		a.caller.certificate = config.Certificates[0].Leaf.Subject.CommonName
	}
	rereadCertificate(config, a.tls)
	a.tlsOptions = []client.Option{client.WithTLS(config)}
	return nil
}

// parseEndpoints parses client addresses, each of which must be host:port.
func parseEndpoints(texts []string) ([]string, error) {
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
		return nil, errors.New("no address given; expected host:port")
	}
	return list, nil
}
