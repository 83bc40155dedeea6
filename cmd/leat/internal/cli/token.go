package cli

import (
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/server"
)

func tokenCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "token",
		Short: "Create and revoke API tokens",
		Long: "Create and revoke API tokens. leat reads your own token from " + tokenVariable + ", or\n" +
			"from the file that --token-file names.",
	}
	cmd.AddCommand(tokenCreateCommand(c), tokenRevokeCommand(c), tokenListCommand(c), tokenRecoverCommand(c))
	return cmd
}

func tokenCreateCommand(c *cli) *cobra.Command {
	var spec api.TokenSpec
	cmd := &cobra.Command{
		Use:     "create <user>",
		Short:   "Create a token for a user, and print it; it is shown only once",
		Example: `  leat token create shop --label 'web-1' --ttl 2160h > shop.token`,
	}
	cmd.Flags().StringVar(&spec.Label, "label", "", "description of the token's purpose")
	cmd.Flags().DurationVar((*time.Duration)(&spec.TTL), "ttl", 0, "how long the token is valid, such as 2160h (default: no expiry)")
	cmd.RunE = c.withBroker(func(c *call) error {
		if err := checkPositive(cmd, "ttl"); err != nil {
			return err
		}
		token, err := c.broker.CreateToken(c.ctx(), c.args[0], spec)
		if err != nil {
			return err
		}
		return c.printResult(token, "%s", token.Token)
	})
	return cmd
}

func tokenRecoverCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Create an administrator's token from access to the database, and print it",
		Long: "Create a token for the oldest enabled administrator, and print it. If there is none, create one too.\n" +
			"The command needs the broker's data directory or database URL instead of credentials. Brokers may keep running.",
		Example: `  leat token recover --data data > admin.token
  leat token recover --database-url postgres://leat@db.example/leat`,
	}
	var config server.Config
	flags := cmd.Flags()
	flags.StringVar(&config.Data, "data", "data", "data directory of the embedded PostgreSQL")
	flags.StringVar(&config.DatabaseURL, "database-url", "", "URL of the broker's database, instead of --data")
	rejectRepeatedOrEmpty(cmd, "data", "database-url")
	bindFlagsToEnv(flags, "data", "database-url")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if flags.Changed("data") {
			if flags.Changed("database-url") {
				return usageErrorf(cmd, "give either --database-url or --data")
			}
			config.DatabaseURL = "" // a flag wins over the environment
		}
		if config.DatabaseURL == "" {
			ignoreLibpqVariables()
		}
		config.Logger = newLogger(os.Stderr, slog.LevelWarn)
		token, err := server.RecoverAdmin(cmd.Context(), config)
		if err != nil {
			return err
		}
		return c.printer(cmd).printResult(token, "%s", token.Token)
	}
	return cmd
}

func tokenRevokeCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "revoke <id>",
		Short: "Revoke a token; connections that use it end",
		Long:  "Revoke a token, given its ID or the token itself. Connections and long commands that use it end.",
		RunE: c.withBroker(func(c *call) error {
			if err := c.broker.RevokeToken(c.ctx(), c.args[0]); err != nil {
				return err
			}
			id := c.args[0]
			if parts := strings.Split(id, "_"); len(parts) > 2 { // leat_ID_SECRET
				id = parts[len(parts)-2]
			}
			return c.printResult(struct{}{}, "token %s is revoked", id)
		}),
	}
}

func tokenListCommand(c *cli) *cobra.Command {
	return &cobra.Command{
		Use:   "list [user]",
		Short: "List tokens, with their last use",
		RunE: c.withBroker(func(c *call) error {
			user := ""
			if len(c.args) > 0 {
				user = c.args[0]
			}
			tokens, err := c.broker.Tokens(c.ctx(), user)
			if err != nil {
				return err
			}
			return c.show(api.TokenList{Tokens: tokens}, func(t *table) {
				t.startList("tokens", "TOKEN", "USER", "LABEL", "CREATED", "LAST USED", "EXPIRES", "REVOKED")
				for _, k := range tokens {
					expires := cellText(k.ExpiresAt)
					if k.ExpiresAt != nil && k.ExpiresAt.Before(time.Now()) {
						expires += " (expired)"
					}
					t.row(k.ID, k.User, textOrDash(k.Label), k.CreatedAt, k.LastUsedAt, expires, k.RevokedAt)
				}
			})
		}),
	}
}
