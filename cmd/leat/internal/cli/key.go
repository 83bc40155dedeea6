package cli

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
)

func streamKeyCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "key", Short: "List and read the routing keys of versioned streams"}
	cmd.AddCommand(streamKeyListCommand(c), streamKeyShowCommand(c))
	return cmd
}

func streamKeyListCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "list <stream>", Short: "List the keys of a stream, each with its version and last message"}
	limit := cmd.Flags().Int("limit", 100, "maximum number of keys, 1 to 1000")
	cursor := cmd.Flags().String("cursor", "", "continue after an earlier page")
	cmd.RunE = c.withBroker(func(c *call) error {
		read := func(cursor string) (api.KeyHeadPage, string, error) {
			page, err := c.broker.Keys(c.ctx(), c.args[0], cursor, *limit)
			return page, page.NextCursor, err
		}
		return showPages(c, *cursor, read, func(t *table, page api.KeyHeadPage) {
			t.startList("keys", "KEY", "VERSION", "PUBLISHED", "PAYLOAD", "HEADERS")
			for _, k := range page.Keys {
				if k.Message == nil {
					t.row(textOrDash(k.RoutingKey), k.Version, "-", "-", "-")
				} else {
					t.row(textOrDash(k.RoutingKey), k.Version, k.Message.PublishedAt, payloadPreview(k.Message.Content), headersText(k.Message.Content))
				}
			}
			if page.NextCursor != "" {
				t.row("next page: --cursor " + page.NextCursor)
			}
		})
	})
	return cmd
}

func streamKeyShowCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{Use: "show <stream> <key>", Short: "Show the version and the messages of a key"}
	var f client.KeyFilter
	cmd.Flags().Int64Var(&f.From, "from", 0, "version of the first message")
	cmd.Flags().BoolVar(&f.Backwards, "backwards", false, "show the newest messages first")
	cmd.Flags().IntVar(&f.Limit, "limit", 100, "maximum number of messages, 1 to 1000")
	past := addAsOfFlag(cmd)
	cmd.RunE = c.withBroker(func(c *call) error {
		past.apply(c)
		read := func(from int64) (api.KeyPage, int64, error) {
			f.From = from
			page, err := c.broker.ReadKey(c.ctx(), c.args[0], c.args[1], f)
			return page, page.Next, err
		}
		return showPages(c, f.From, read, func(t *table, page api.KeyPage) {
			t.row("VERSION", "OFFSET", "MESSAGE", "PUBLISHED", "PAYLOAD", "HEADERS")
			for _, m := range page.Messages {
				t.row(m.Version, m.Offset, m.MessageID, m.PublishedAt, payloadPreview(m.Content), headersText(m.Content))
			}
			for _, gap := range page.Gaps {
				if gap.Lost {
					gap.Cause = "lost in a gap of the log"
				}
				t.row(fmt.Sprintf("versions %d to %d are missing: %s", gap.From, gap.To, gap.Cause))
			}
			switch {
			case past.String() == "":
				t.row(fmt.Sprintf("the key is at version %d", page.Version))
			case slices.ContainsFunc(page.Omitted, func(o api.Omission) bool { return o.Reason == "undated" }):
				t.row(fmt.Sprintf("the key was at version %d or an earlier one", page.Version))
			default:
				t.row(fmt.Sprintf("the key was at version %d", page.Version))
			}
			if page.BeforeGap {
				t.row("it may have had later versions: the stream has lost messages in a gap of the log since then")
			}
			if page.Next > 0 {
				t.row(fmt.Sprintf("next page: --from %d", page.Next))
			}
		})
	})
	return cmd
}
