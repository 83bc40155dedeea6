package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"
	yaml "go.yaml.in/yaml/v4"

	"leat/api"
	"leat/api/client"
	httpapi "leat/api/http"
	"leat/cmd/leat/internal/sintropy"
	"leat/commands/rabbitmq"
	"leat/eventstore"
	"leat/eventstore/literal"
)

func configCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Declare channels, links, points, relays, mirrors, schedules and users in a file",
		Long: "Declare channels, links, points, relays, mirrors, schedules and users in a file, in YAML or JSON. Settings that\n" +
			"the file leaves out have their defaults. docs/operations/configuration.md has an example.\n\n" +
			"A broker has one configuration, so keep one file for each broker, even if several services share it.",
	}
	cmd.AddCommand(configPlanCommand(c), configApplyCommand(c), configExportCommand(c), configHistoryCommand(c), configImportCommand(c), configSchemaCommand())
	return cmd
}

func configPlanCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "plan [file]",
		Short: "Show what apply would change; without a file, the drift from the last applied file",
		Long: "Show what apply would change. Without a file, show the drift from the last applied file.\n" +
			"The exit code is 0 if there is nothing to change, 3 if there are changes, and 5 if one is impossible.\n\n" +
			"A plan also shows links that were added by hand between the file's channels, because they send messages where\n" +
			"the file does not. They do not count as differences, and --prune keeps them. Add such a link to the file, or\n" +
			"remove it with leat link delete. The link to an AMQP alternate exchange follows from its exchange: the file need\n" +
			"not list it, and apply restores it if it is missing.",
	}
	options := addConfigFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		plan, err := c.sendConfiguration(c.broker.PlanConfiguration, *options)
		if err != nil {
			return err
		}
		for _, change := range plan.Changes {
			switch {
			case change.Refused != nil:
				return errImpossibleChanges
			case change.Action != api.ActionKeep:
				err = errChangesPending
			}
		}
		return err
	})
	return cmd
}

func configApplyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply [file]",
		Short: "Apply the planned changes atomically",
		Long: "Make all changes that plan shows, in one transaction. If one is impossible, nothing changes. Without a file,\n" +
			"undo what was changed since a file was applied.\n\n" +
			"To change the match of a link, you need --prune, which deletes the link that the earlier file declared.",
	}
	options := addConfigFlags(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		_, err := c.sendConfiguration(c.broker.ApplyConfiguration, *options)
		return err
	})
	return cmd
}

func addConfigFlags(cmd *cobra.Command) *client.ConfigurationOptions {
	options := &client.ConfigurationOptions{}
	cmd.Flags().BoolVar(&options.Prune, "prune", false, "delete what any earlier file has declared, even that of another service, and this one does not list")
	cmd.Flags().BoolVar(&options.Force, "force", false, "do so even if messages are lost, or a pruned channel has a consumer or has had a message in the last hour")
	return options
}

// sendConfiguration sends the file, and shows the plan in the response.
func (c *call) sendConfiguration(send func(context.Context, []byte, client.ConfigurationOptions) (api.Plan, error), options client.ConfigurationOptions) (api.Plan, error) {
	var file []byte
	if len(c.args) > 0 {
		var err error
		if file, err = readInput(c.cmd, c.args[0]); err != nil {
			return api.Plan{}, err
		}
	}
	if sintropy.Is(file) {
		return api.Plan{}, usageErrorf(c.cmd, "this is a file of Sintropy Engine; convert it with: %s", shellCommand("leat config import", c.args[0]))
	}
	plan, err := send(c.ctx(), file, options)
	if err != nil {
		return plan, err
	}
	c.warn("configuration", plan.PruneWarning)
	for _, warning := range plan.Warnings {
		c.warn("configuration", warning)
	}
	for i := range plan.Changes {
		c.warn(plan.Changes[i].Name, plan.Changes[i].Warning)
	}
	return plan, c.show(plan, func(t *table) {
		for i := range plan.Changes {
			change := &plan.Changes[i]
			t.row(change.Action, change.Kind, terminalSafe(change.Name), changeText(change))
		}
		if len(plan.Changes) == 0 {
			t.row("nothing to change")
		}
		for _, name := range plan.UnmanagedLinks {
			t.row(api.ActionKeep, "link", terminalSafe(name), "added by hand; list it in the file, or remove it with leat link delete")
		}
	})
}

func changeText(c *api.Change) string {
	switch {
	case c.Refused != nil:
		texts := make([]string, len(c.Refused))
		for i, r := range c.Refused {
			texts[i] = terminalSafe(r.Detail)
			if setting := strings.TrimPrefix(r.Field, c.Kind+"s."+c.Name+"."); unicode.IsLower(rune(r.Detail[0])) && setting != r.Field {
				texts[i] = setting + " " + texts[i]
			}
		}
		return "impossible: " + strings.Join(texts, "; ")
	case c.Action == api.ActionKeep:
		return "the file does not list it any more; --prune deletes it"
	}
	texts := make([]string, len(c.Settings))
	for i, s := range c.Settings {
		texts[i] = s.Setting + " "
		if c.Action != api.ActionCreate {
			texts[i] += valueText(s.From) + " -> "
		}
		texts[i] += valueText(s.To) + listDifference(s)
	}
	if c.Dropped > 0 {
		texts = slices.Concat(texts, []string{"drops " + pluralize(c.Dropped, "message")})
	}
	return strings.Join(texts, ", ")
}

// valueText returns a value in full, because a reviewer has to see what differs, which may be its end.
func valueText(value json.RawMessage) string {
	return textOrDash(string(value))
}

// listDifference names the entries that a long list loses and gains, which are hard to find among those that stay. It
// returns "" for other changes.
func listDifference(s api.SettingChange) string {
	var from, to []json.RawMessage
	if max(len(s.From), len(s.To)) <= previewRunes || json.Unmarshal(s.From, &from) != nil || json.Unmarshal(s.To, &to) != nil {
		return ""
	}
	removed, added := entriesNotIn(to, from), entriesNotIn(from, to)
	if len(removed) == len(from) {
		return ""
	}
	var parts []string
	if len(removed) > 0 {
		parts = append(parts, "removes "+strings.Join(removed, ", "))
	}
	if len(added) > 0 {
		parts = append(parts, "adds "+strings.Join(added, ", "))
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, "; ") + ")"
}

// entriesNotIn returns the texts of those entries that a list lacks.
func entriesNotIn(list, entries []json.RawMessage) (texts []string) {
	listed := map[string]bool{}
	for _, entry := range list {
		listed[string(entry)] = true
	}
	for _, entry := range entries {
		if !listed[string(entry)] {
			texts = append(texts, valueText(entry))
		}
	}
	return texts
}

func configExportCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "export", Short: "Export the current or a past configuration"}
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		all, err := c.broker.Configuration(c.ctx())
		if err != nil {
			return err
		}
		return c.printConfiguration(all)
	})
	return cmd
}

func configHistoryCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "history [channel]",
		Short: "Show who changed what, newest first",
		Long: "Show who changed channels, links, relays, mirrors, schedules, points, users and tokens, newest first. With a channel,\n" +
			"show only that channel and what is attached to it. Only administrators and auditors see users and tokens.\n\n" +
			"The history covers the log and the broker's archive.",
	}
	var filter client.RevisionsFilter
	flags := cmd.Flags()
	var since, until timeFlag
	flags.Var(&since, "since", "only changes at this time or later, or at most this long ago")
	flags.Var(&until, "until", "only changes before this time, or longer ago")
	flags.StringVar(&filter.Kind, "kind", "", "only these kinds, separated by commas: channel, link, relay, mirror, schedule, point, user, vhost, token or config")
	flags.StringVar(&filter.Actor, "actor", "", "only changes by this user or client")
	flags.IntVar(&filter.Limit, "limit", 100, "maximum number of changes, up to 1000")
	flags.StringVar(&filter.Cursor, "cursor", "", "continue after the previous page")
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		if len(c.args) > 0 {
			filter.Channel = c.args[0]
		}
		filter.Since, filter.Until = since.Time, until.Time
		read := func(cursor string) (api.RevisionPage, string, error) {
			filter.Cursor = cursor
			page, err := c.broker.ConfigurationHistory(c.ctx(), filter)
			return page, page.NextCursor, err
		}
		return showPages(c, filter.Cursor, read, func(t *table, page api.RevisionPage) {
			t.startList("changes", "POSITION", "AT", "ACTOR", "ACTION", "KIND", "NAME", "SETTINGS")
			for _, r := range page.Revisions {
				settings := cmp.Or(changeText(&api.Change{Action: r.Action, Settings: r.Settings}), emptyCell)
				t.row(r.Position, r.At, textOrDash(r.Actor), r.Action, r.Kind, terminalSafe(r.Name), settings)
			}
			addNextPageHint(t, page.NextCursor)
		})
	})
	return cmd
}

// printConfiguration prints a configuration as YAML, or with -o json as JSON.
func (p printer) printConfiguration(all api.Configuration) error {
	if p.machineReadable {
		return p.show(all, nil)
	}
	text, err := json.Marshal(all)
	if err != nil {
		return err
	}
	var file yaml.Node
	if err := yaml.Load(text, &file); err != nil {
		return err
	}
	setPlainYAMLStyle(&file)
	if text, err = yaml.Dump(&file); err != nil {
		return err
	}
	_, err = p.out.Write(text)
	return err
}

// setPlainYAMLStyle restyles parsed JSON as readable YAML.
func setPlainYAMLStyle(n *yaml.Node) {
	n.Style = 0
	if strings.ContainsFunc(n.Value, unicode.IsControl) {
		n.Style = yaml.DoubleQuotedStyle
	}
	for _, below := range n.Content {
		setPlainYAMLStyle(below)
	}
}

func configImportCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import <definitions.json>",
		Short: "Convert the definitions of RabbitMQ, or the init.json of Sintropy Engine, into a configuration",
		Long: "Convert the definitions that RabbitMQ exports, or the init.json of Sintropy Engine, and print the configuration.\n" +
			"What has no equivalent is reported on standard error. The broker is not asked, and nothing changes.\n" +
			"If an exchange, a queue or a binding is left out, the command prints the rest, and exits with 5.\n\n" +
			"Sintropy Engine is another message broker on PostgreSQL. Its channels become queues and streams. Its\n" +
			"channelLinks become links that match sourceRoutingKey exactly, and rewrite it to targetRoutingKey. A producer\n" +
			"joins the allowlist of the channel that it names, and is left out if it names none. So are the routingKeys of a\n" +
			"channel, because Leat accepts any key. The command reports both on stderr.",
	}
	vhost := cmd.Flags().String("vhost", "", "put all queues, exchanges and policies into this virtual host, and leave out users")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		data, err := readInput(cmd, args[0])
		if err != nil {
			return err
		}
		convert := rabbitmq.Convert
		switch {
		case *vhost != "" && sintropy.Is(data):
			return usageErrorf(cmd, "--vhost is only for the definitions of RabbitMQ")
		case cmd.Flags().Changed("vhost") && !eventstore.IsName(*vhost):
			return usageErrorf(cmd, "--vhost: %q is not a valid name", *vhost)
		case sintropy.Is(data):
			convert = importSintropy
		}
		made, report, err := convert(data, *vhost)
		if err != nil {
			return httpapi.ExplainJSON(data, err)
		}
		for _, note := range report.Notes {
			fmt.Fprintln(cmd.ErrOrStderr(), note)
		}
		if err := c.printer(cmd).printConfiguration(made); err != nil || len(report.LeftOut) == 0 {
			return err
		}
		return &exitError{exitRefused, "the configuration is incomplete, because it lacks " + terminalSafe(strings.Join(report.LeftOut, ", "))}
	}
	return cmd
}

func importSintropy(file []byte, _ string) (api.Configuration, rabbitmq.Report, error) {
	made, notes, err := sintropy.Convert(file)
	return made, rabbitmq.Report{Notes: notes}, err
}

func configSchemaCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "schema",
		Short: "Print a JSON Schema of the file, for editors",
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s\n", httpapi.ConfigurationSchema())
			return err
		},
	}
}

// readInput reads a file, or standard input for "-".
func readInput(cmd *cobra.Command, name string) ([]byte, error) {
	if name == "-" {
		return literal.ReadAll(literal.TextReader(cmd.InOrStdin()))
	}
	return literal.ReadFile(name)
}
