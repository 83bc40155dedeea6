package cli

import (
	"encoding/json"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

func linkCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "link", Short: "Declare, list, alter and delete links between channels"}
	cmd.AddCommand(
		linkDeclareCommand(c), linkListCommand(c), linkShowCommand(c), linkToggleCommand(c, true), linkToggleCommand(c, false),
		linkAlterCommand(c), linkDeleteCommand(c),
	)
	return cmd
}

func linkDeclareCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "declare <source> <target>",
		Short: "Create a link (idempotent)",
		Long: "Create a link; if it exists with these settings, nothing changes. The link copies each matching message\n" +
			"of the source to the target, in the transaction that publishes the message.",
	}
	flags := cmd.Flags()
	match := flags.String("match", "", "all, exact, topic, headers, or unmatched: messages that match no other link of the source (default: the type that the exchange fixes; otherwise headers with headers, topic with a pattern, or all)")
	pattern := flags.StringP("pattern", "p", "", "exact: the routing key; topic: words with dots between them, where * is one word and # is any number of words")
	headers := flags.String("headers", "", "headers: a JSON object with names and values; null stands for any value")
	mode := flags.String("headers-mode", "", "headers: a message needs all of them (the default), or any one")
	rewrite := flags.String("rewrite-key", "", "routing key of the copies (default: the key of the message)")
	disabled := flags.Bool("disabled", false, "create a disabled link, which copies nothing until you enable it")
	cmd.RunE = c.withBroker(func(c *call) error {
		spec := api.LinkSpec{
			Source: c.args[0], Target: c.args[1], RewriteKey: flagIfSet(cmd, "rewrite-key", rewrite),
			Match: api.Match{Type: *match, Pattern: flagIfSet(cmd, "pattern", pattern), Mode: *mode},
		}
		if cmd.Flags().Changed("headers") {
			if !json.Valid([]byte(*headers)) {
				return usageErrorf(cmd, "--headers must be a JSON object")
			}
			spec.Match.Headers = json.RawMessage(*headers)
		}
		if cmd.Flags().Changed("disabled") {
			spec.Enabled = new(!*disabled)
		}
		link, err := c.broker.DeclareLink(c.ctx(), spec)
		return c.printLink(link, err)
	})
	return cmd
}

func linkListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List links"}
	var filter client.LinksFilter
	flags := cmd.Flags()
	flags.StringVar(&filter.Source, "source", "", "only links that lead from this channel")
	flags.StringVar(&filter.Target, "target", "", "only links that lead to this channel")
	flags.IntVarP(&filter.Limit, "limit", "n", 100, "show at most this many, 1 to 1000")
	flags.StringVar(&filter.Cursor, "cursor", "", "continue after the previous page")
	cmd.RunE = c.withBroker(func(c *call) error {
		if filter.Limit < 1 || filter.Limit > 1000 {
			return usageErrorf(cmd, "--limit must be from 1 to 1000")
		}
		read := func(cursor string) (api.LinkPage, string, error) {
			filter.Cursor = cursor
			page, err := c.broker.Links(c.ctx(), filter)
			return page, page.NextCursor, err
		}
		return showPages(c, filter.Cursor, read, func(t *table, page api.LinkPage) {
			t.startList("links", "LINK", "SOURCE", "TARGET", "MATCH", "REWRITE KEY", "ENABLED")
			for _, l := range page.Links {
				t.row(l.ID, l.Source, l.Target, matchText(l.Match), rewriteText(l), l.Enabled)
			}
			addNextPageHint(t, page.NextCursor)
		})
	})
	return cmd
}

func linkShowCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "show <link>",
		Short: "Show a link",
		RunE: c.withBroker(func(c *call) error {
			id, err := c.linkID()
			if err != nil {
				return err
			}
			link, err := c.broker.Link(c.ctx(), id)
			return c.printLink(link, err)
		}),
	}
}

func linkToggleCommand(c *cli, on bool) *cobra.Command {
	cmd := &cobra.Command{Use: "enable <link>", Short: "Enable a disabled link"}
	if !on {
		cmd.Use = "disable <link>"
		cmd.Short = "Disable a link"
	}
	cmd.RunE = c.withBroker(func(c *call) error {
		id, err := c.linkID()
		if err != nil {
			return err
		}
		link, err := c.broker.AlterLink(c.ctx(), id, api.LinkPatch{Enabled: &on})
		return c.printLink(link, err)
	})
	return cmd
}

func linkAlterCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "alter <link>",
		Short: "Change the routing key that a link gives to its copies",
	}
	rewrite := cmd.Flags().String("rewrite-key", "", "routing key of the copies")
	keep := cmd.Flags().Bool("keep-key", false, "copies keep the routing key of the message")
	cmd.RunE = c.withBroker(func(c *call) error {
		id, err := c.linkID()
		if err != nil {
			return err
		}
		if *keep == cmd.Flags().Changed("rewrite-key") {
			return usageErrorf(cmd, "give either --rewrite-key or --keep-key")
		}
		patch := api.LinkPatch{RewriteKey: json.RawMessage("null")}
		if !*keep {
			if patch.RewriteKey, err = api.Marshal(*rewrite); err != nil {
				return err
			}
		}
		link, err := c.broker.AlterLink(c.ctx(), id, patch)
		return c.printLink(link, err)
	})
	return cmd
}

func linkDeleteCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <link>",
		Short: "Delete a link; the copies that it has made stay",
		RunE: c.withBroker(func(c *call) error {
			id, err := c.linkID()
			if err != nil {
				return err
			}
			if err := c.broker.DeleteLink(c.ctx(), id); err != nil {
				return err
			}
			return c.printResult(struct{}{}, "link %s is deleted", id)
		}),
	}
}

// linkID parses the first argument as the id of a link.
func (c *call) linkID() (domain.LinkID, error) {
	id, err := domain.ParseLinkID(c.args[0])
	if err != nil {
		return 0, usageErrorf(c.cmd, "%q is not the id of a link: leat link list shows them", c.args[0])
	}
	return id, nil
}

// printLink shows a link, unless there was an error.
func (c *call) printLink(l api.Link, err error) error {
	if err != nil {
		return err
	}
	return c.show(l, func(t *table) {
		t.row("link", l.ID)
		t.row("source", l.Source)
		t.row("target", l.Target)
		t.row("match", matchText(l.Match))
		t.row("rewrite key", rewriteText(l))
		t.row("enabled", l.Enabled)
		t.row("declared at", l.DeclaredAt)
	})
}

// matchText shows a match in one line.
func matchText(m api.Match) string {
	switch {
	case m.Pattern != nil:
		return m.Type + " " + terminalSafe(*m.Pattern)
	case m.Headers != nil:
		return strings.Join([]string{m.Mode, "of", m.Type, terminalSafe(string(m.Headers))}, " ")
	default:
		return m.Type
	}
}

func rewriteText(l api.Link) string {
	if l.RewriteKey == nil {
		return emptyCell
	}
	return terminalSafe(*l.RewriteKey)
}
