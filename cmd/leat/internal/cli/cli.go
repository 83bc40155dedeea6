package cli

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/user"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api/client"
)

// cli has the flags that all commands share.
type cli struct {
	url          string        // URL of the broker
	clientName   string        // name of this client in the log
	tokenFile    string        // file with the token
	contextName  string        // name of a saved context
	savedContext *savedContext // the loaded context; nil until the first connect
	commandLine  []string      // the program's arguments
	flags        *pflag.FlagSet
	output       outputFormat
	field        *fieldSelection // nil without --field
	csv          *csvExport      // nil without -o csv
	completeness completeness    // of the answer that the command has printed
	logOutput    io.Writer       // for the log of leat serve

	connFingerprint string // fingerprint of the broker URL and credentials that connect last used
}

func (c *cli) addFlags(cmd *cobra.Command) {
	flags := cmd.PersistentFlags()
	flags.StringVar(&c.url, "url", "http://127.0.0.1:8080", "URL of the broker")
	flags.StringVar(&c.clientName, "client", userAtHost(), "actor name recorded in the log")
	flags.StringVar(&c.tokenFile, "token-file", "", "file with your token, which may be replaced before it expires; "+tokenVariable+" can have the token itself")
	flags.StringVar(&c.contextName, "context", "", "saved context with the URL and credentials, instead of the current one")
	bindFlagsToEnv(flags, "url", "client", "token-file", "context")
	c.flags = flags
	c.output = tableOutput
	flags.VarP(&c.output, "output", "o", "output format: table, json with the fields of the HTTP API, or csv with all pages of a list (csv-semicolon for Excel with a decimal comma)")
	flags.String("field", "", "print only this field of the JSON output, as plain text, such as receipt or counts.ready; a line for each item of a list")
}

// prepare completes and checks the flags that all commands share.
func (c *cli) prepare(cmd *cobra.Command) (err error) {
	if err := checkRepeatedFlags(cmd, c.commandLine); err != nil {
		return err
	}
	if err := checkPeriod(cmd); err != nil {
		return err
	}
	if flag := cmd.Flags().Lookup("field"); flag != nil && flag.Changed {
		if c.field, err = selectField(cmd, flag.Value.String()); err != nil {
			return err
		}
	}
	if c.output == csvOutput || c.output == semicolonOutput {
		if err := c.prepareCSV(cmd); err != nil {
			return err
		}
	}
	return readEnvironment(cmd)
}

// userAtHost returns user@host. It returns "" if the system does not know the user. Then the
// broker uses the address that it sees.
func userAtHost() string {
	who, err := user.Current()
	if err != nil {
		return ""
	}
	host, err := os.Hostname()
	if err != nil {
		return who.Username
	}
	return who.Username + "@" + host
}

// errNoURL does not quote the URL, which may have a password.
var errNoURL = errors.New("--url must be of the form http://host:port, such as http://127.0.0.1:8080, or unix:/path")

// newClient makes a client for the broker. It does not connect yet.
func (c *cli) newClient() (*client.Client, error) {
	if err := c.applyContext(); err != nil {
		return nil, err
	}
	secure, err := tlsConfig(c.savedContext)
	if err != nil {
		return nil, err
	}
	options := client.Options{Client: c.clientName, Token: strings.TrimSpace(os.Getenv(tokenVariable)), TokenFile: c.tokenFile, TLS: secure}
	if options.Token == "" && options.TokenFile == "" {
		options.Token = c.savedContext.Token
		options.TokenFile = c.savedContext.TokenFile
	}
	broker, err := client.New(c.url, options)
	if err != nil {
		return nil, &usageError{err: errNoURL}
	}
	c.connFingerprint = connectionFingerprint(c.url, options, cmp.Or(os.Getenv(clientCertVariable), c.savedContext.ClientCert))
	return broker, nil
}

// call is one run of a command that uses a broker.
type call struct {
	printer
	cmd    *cobra.Command
	args   []string
	broker *client.Client

	connFingerprint string // fingerprint of the broker and the credentials
}

func (c *call) ctx() context.Context { return c.cmd.Context() }

// withBroker adapts a command that uses a broker to cobra's RunE.
func (c *cli) withBroker(do func(c *call) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		broker, err := c.newClient()
		if err != nil {
			return err
		}
		defer broker.Close()
		defer showStatusLine(cmd)()
		call := &call{printer: c.printer(cmd), cmd: cmd, args: args, broker: broker, connFingerprint: c.connFingerprint}
		call.broker = broker.OnWarning(call.warn)
		if err := call.resolveRelativeTimes(); err != nil {
			return err
		}
		return call.wrapIfOldBroker(broker, do(call))
	}
}
