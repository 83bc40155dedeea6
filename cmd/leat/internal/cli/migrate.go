package cli

import (
	"errors"
	"log/slog"
	"os"

	"github.com/spf13/cobra"

	"leat/api/server"
	"leat/eventstore/pgsession"
	"leat/migrations"
)

// addDatabaseURLFlag adds the flag for commands that use the database directly.
func addDatabaseURLFlag(cmd *cobra.Command, otherwise string) *string {
	url := cmd.Flags().String("database-url", "", "URL of the broker's database, to use it without a broker"+otherwise)
	bindFlagsToEnv(cmd.Flags(), "database-url")
	return url
}

// migrationResult is the result of leat migrate.
type migrationResult struct {
	From      int64 `json:"from"`
	To        int64 `json:"to"`
	Functions bool  `json:"functions"`

	// This field and the following ones are set only with --dry-run.
	DryRun   bool            `json:"dryRun,omitempty"`
	Steps    []migrationStep `json:"steps,omitempty"`
	Locks    []string        `json:"locks,omitempty"`
	WaitsFor string          `json:"waitsFor,omitempty"`
	Rights   bool            `json:"rights,omitempty"`
}

// migrationStep is the JSON form of a migrations.Step.
type migrationStep struct {
	Name    string           `json:"name"`
	Changes []string         `json:"changes,omitempty"`
	Reads   map[string]int64 `json:"reads,omitempty"`
}

func migrateCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "migrate",
		Short: "Apply pending schema migrations",
		Long: "Bring the schema of a database to the version of this program. leat serve does the same when it starts.\n\n" +
			"--dry-run lists the pending migrations, the tables that they read, and the locks. It does not hold up running brokers.",
	}
	url := addDatabaseURLFlag(cmd, "")
	prefix := cmd.Flags().String("role-prefix", "", "move the database's privileges to the roles with this prefix, such as leat_shop for leat_shop_publisher")
	dryRun := cmd.Flags().Bool("dry-run", false, "only say what would change and what would be locked")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if *url == "" {
			return &usageError{cmd, errors.New("no database: give --database-url or LEAT_DATABASE_URL")}
		}
		if *prefix != "" {
			if *dryRun {
				return &usageError{cmd, errors.New("--dry-run and --role-prefix cannot be combined")}
			}
			if err := migrations.CheckRolePrefix(*prefix); err != nil {
				return err
			}
		}
		pool, err := pgsession.Open(cmd.Context(), *url)
		if err != nil {
			return err
		}
		defer pool.Close()
		if *dryRun {
			planned, err := planMigration(cmd.Context(), pool)
			if err != nil {
				return err
			}
			return c.printer(cmd).show(planned, planned.describeDryRun)
		}
		result, err := server.Migrate(cmd.Context(), pool, newLogger(os.Stderr, slog.LevelInfo))
		if err == nil && *prefix != "" {
			err = migrations.SetRolePrefix(cmd.Context(), pool, *prefix)
		}
		if err != nil {
			return err
		}
		response := migrationResult{From: result.From, To: result.To, Functions: result.Functions}
		if result.From == result.To && !result.Functions {
			return c.printer(cmd).printResult(response, "the schema is at version %d already", result.To)
		}
		return c.printer(cmd).printResult(response, "the schema went from version %d to %d", result.From, result.To)
	}
	return cmd
}
