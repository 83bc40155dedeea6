package cli

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api"
	"leat/api/client"
	"leat/eventstore"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// channelKindByArgument maps the arguments (as named in Use) and flags that take a channel to the required kind of channel. A flag with
// its command takes precedence.
var channelKindByArgument = map[string]string{
	"channel": "", "channels": "", "source": "", "target": "", "queue": "queue", "stream": "stream", "to": "", "dead-letter-to": "", "park-in": "queue",
	"via": "", "error-queue": "queue", "dead-letters return --from": "queue", "dead-letters return --to": "queue",
}

// fileArguments lists the arguments (as named in Use) and flags that take a path. So do all flags that end in -file.
var fileArguments = []string{
	"file", "file|-", "definitions.json", "archive", "archive --to", "data", "config", "proof", "checkpoint", "verify --key", "signing-key",
	"pseudonym-key", "tls-cert", "tls-key", "tls-client-ca", "oidc-ca", "client-cert", "client-key", "dump",
}

// enumFlagChoices returns the choices of enum flags, keyed by flag name or by command and flag name.
func enumFlagChoices() map[string][]string {
	words := strings.Fields
	values := map[string][]string{
		"output":                words("table json csv csv-semicolon"),
		"kind":                  words("queue stream exchange"),
		"log --kind":            literal.List(eventKindNames()),
		"config history --kind": words("channel link relay mirror schedule user vhost token config"),
		"overlap":               words("allow skip"),
		"mode":                  words("standard fifo"),
		"type":                  words("direct fanout topic headers"),
		"sort":                  words("name dead ready oldest"),
		"match":                 words("all exact topic headers unmatched"),
		"headers-mode":          words("all any"),
		"action":                words("retry deadLetter discard"),
		"peek --state":          words("ready delayed inFlight dead"),
		"circuit list --state":  words("open halfOpen closing"),
		"scope":                 words("all ancestors descendants"),
		"from":                  words("earliest latest"),
		"format":                words("ndjson parquet"),
		"role":                  words("admin operator auditor monitor application"),
		"tail":                  words("auto wal notify"),
		"decoder":               words("pgoutput wal2json"),
		"log-level":             words("debug info warn error"),
		"mirror declare --to":   words("nats:// nats+tls:// kafka:// kafka+tls://"),
	}
	for _, verb := range words("count list recover return purge") {
		values["dead-letters "+verb+" --reason"] = eventstore.DeathReasons()
	}
	for _, verb := range words("run status skip send") {
		values["outbox "+verb+" --from"] = words("postgres:// file:/")
	}
	for _, field := range spec.PolicyFields() {
		if len(field.Enum) > 0 {
			values[field.Flag] = field.Enum
		}
	}
	return values
}

// completeFlags lets shells complete the values of all flags.
func (c *cli) completeFlags(cmd *cobra.Command) {
	cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		// Registration fails only if the flag already has a completion function.
		_ = cmd.RegisterFlagCompletionFunc(flag.Name, func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			return c.completeFlag(cmd, args, flag)
		})
	})
	for _, below := range cmd.Commands() {
		c.completeFlags(below)
	}
}

func (c *cli) completeFlag(cmd *cobra.Command, args []string, flag *pflag.Flag) ([]string, cobra.ShellCompDirective) {
	values := enumFlagChoices()
	ofCommand := canonicalCommandPath(cmd) + " --" + flag.Name
	switch {
	case slices.Contains(fileArguments, ofCommand):
		return nil, cobra.ShellCompDirectiveDefault
	case channelKindByArgument[ofCommand] != "":
		return c.completeName(cmd, args, ofCommand)
	case flag.Name == "field":
		return fieldNames(cmd), cobra.ShellCompDirectiveNoFileComp
	case strings.HasPrefix(flag.Value.Type(), "int"): // no completion for numbers, such as --from and --to of leat log
		return nil, cobra.ShellCompDirectiveNoFileComp
	case values[ofCommand] != nil && strings.HasSuffix(values[ofCommand][0], "/"):
		return values[ofCommand], cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
	case values[ofCommand] != nil:
		return values[ofCommand], cobra.ShellCompDirectiveNoFileComp
	case values[flag.Name] != nil:
		return values[flag.Name], cobra.ShellCompDirectiveNoFileComp
	}
	return c.completeName(cmd, args, flag.Name)
}

// fieldNames returns the top-level field names for completing --field.
func fieldNames(cmd *cobra.Command) (names []string) {
	for _, r := range resultTypesByCommand[canonicalCommandPath(cmd)] {
		fields := fieldsOf(r.goType)
		if r.itemsField != "" {
			maps.Copy(fields, fieldsOf(elementType(fields[r.itemsField])))
		}
		names = slices.AppendSeq(names, maps.Keys(fields))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// complete tells a shell what an argument can be.
func (c *cli) complete(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
	arguments := strings.Fields(cmd.Use)[1:]
	if len(args) >= len(arguments) {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return c.completeName(cmd, args, strings.Trim(arguments[len(args)], "<>[]"))
}

// completeName completes an argument or a flag whose name says that it is a file, a context, or something that the broker lists.
func (c *cli) completeName(cmd *cobra.Command, args []string, name string) ([]string, cobra.ShellCompDirective) {
	list := nameListerFor(name, args)
	switch {
	case slices.Contains(fileArguments, name), strings.HasSuffix(name, "-file"):
		return nil, cobra.ShellCompDirectiveDefault
	case name == "context":
		f, _ := readContexts(contextPath()) // the command will report the error
		return f.names(), cobra.ShellCompDirectiveNoFileComp
	case list == nil:
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	broker, err := c.newClient()
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	defer broker.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), 2*time.Second)
	defer cancel()
	names, err := list(ctx, broker)
	if err != nil {
		return nil, cobra.ShellCompDirectiveError
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return !eventstore.IsName(name) }), cobra.ShellCompDirectiveNoFileComp
}

// nameLister asks a broker for names.
type nameLister func(ctx context.Context, broker *client.Client) (names []string, err error)

// nameListerFor returns the function that fetches shell completions for an argument or flag, or nil. It lists consumers and
// replication points for the channel in args[0].
func nameListerFor(name string, args []string) nameLister {
	kind, isChannel := channelKindByArgument[name]
	switch {
	case isChannel:
		return channelNames(kind)
	case name == "actor", name == "user":
		return namesOf((*client.Client).Users, func(u api.User) string { return u.Name })
	case name == "schedule":
		return namesOf((*client.Client).Schedules, func(s api.Schedule) string { return s.Schedule })
	case name == "relay":
		return namesOf((*client.Client).Relays, func(r api.Relay) string { return r.Relay })
	case name == "mirror":
		return namesOf((*client.Client).Mirrors, func(m api.Mirror) string { return m.Mirror })
	case name == "projection":
		return projectionNames
	case len(args) == 0:
		return nil
	case name == "point":
		return pointNames(args[0])
	case name == "consumer", name == "address":
		return consumerNames(args[0], name == "address")
	default:
		return nil
	}
}

func channelNames(kind string) nameLister {
	return func(ctx context.Context, broker *client.Client) (names []string, _ error) {
		channels, err := broker.Channels(ctx)
		for _, channel := range channels {
			if kind == "" || kind == channel.Kind {
				names = append(names, channel.Name)
			}
		}
		return names, err
	}
}

// namesOf lists the names of what a method of the client returns.
func namesOf[T any](list func(*client.Client, context.Context) ([]T, error), name func(T) string) nameLister {
	return func(ctx context.Context, broker *client.Client) (names []string, _ error) {
		items, err := list(broker, ctx)
		for _, item := range items {
			names = append(names, name(item))
		}
		return names, err
	}
}

func projectionNames(ctx context.Context, broker *client.Client) (names []string, _ error) {
	list, err := broker.Projections(ctx)
	for i := range list.Projections {
		names = append(names, list.Projections[i].Name)
	}
	return names, err
}

func pointNames(stream string) nameLister {
	return func(ctx context.Context, broker *client.Client) (names []string, _ error) {
		page, err := broker.Points(ctx, stream)
		for i := range page.Points {
			names = append(names, page.Points[i].Point)
		}
		return names, err
	}
}

// consumerNames lists the consumers of a queue, or the addresses of their connections.
func consumerNames(queue string, addresses bool) nameLister {
	return func(ctx context.Context, broker *client.Client) (names []string, _ error) {
		list, err := broker.Consumers(ctx, client.ActivityFilter{Channel: queue, Limit: 1000})
		for _, consumer := range list.Consumers {
			if !addresses {
				names = append(names, consumer.Consumer)
				continue
			}
			for _, connection := range consumer.Connections {
				names = append(names, connection.Client)
			}
		}
		return names, err
	}
}
