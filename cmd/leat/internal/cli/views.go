package cli

import (
	"context"
	"log/slog"
	"math"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	httpapi "leat/api/http"
	"leat/api/server"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/projections"
	"leat/queries"
)

// databaseMaintainer examines a database, and verifies and rebuilds its queue views. It is a running broker, or this process
// with the broker's database.
type databaseMaintainer interface {
	Verify(ctx context.Context, fromCheckpoint bool, limit int) (api.VerifyResult, error)
	Rebuild(ctx context.Context, wait time.Duration) (api.RebuildResult, error)
	Progress(ctx context.Context) (done, total int64, err error)
	VerifyLog(ctx context.Context, cursor, expect string) (api.ChainPage, error)
	Checkpoint(ctx context.Context, since int64) (api.LogCheckpoint, error)
	Examine(ctx context.Context) (api.Examination, error)
	Close()
}

// remoteMaintainer runs maintenance commands through a broker's HTTP API, instead of directly on the database.
type remoteMaintainer struct{ *client.Client }

// Progress returns the progress of a rebuild.
func (r remoteMaintainer) Progress(ctx context.Context) (done, total int64, err error) {
	status, err := r.Status(ctx)
	if err != nil || status.Rebuild == nil {
		return 0, 0, err
	}
	return status.Rebuild.Done, status.Rebuild.Total, nil
}

// directMaintainer runs maintenance commands, such as verify and rebuild, on the database without a broker.
type directMaintainer struct {
	pool  *pgxpool.Pool
	views *projections.Views
	actor string
}

// Verify compares the log with the live views.
func (d directMaintainer) Verify(ctx context.Context, fromCheckpoint bool, limit int) (api.VerifyResult, error) {
	if err := server.RequireSchema(ctx, d.pool); err != nil {
		return api.VerifyResult{}, err
	}
	differences, err := d.views.Verify(ctx, fromCheckpoint, limit)
	result := httpapi.Verified(differences)
	if err == nil {
		result.Missing, err = queries.New(d.pool).MissingRanges(ctx, 1, math.MaxInt64)
	}
	return result, eventstore.FromPg(err)
}

// Rebuild fills the live views from the log.
func (d directMaintainer) Rebuild(ctx context.Context, wait time.Duration) (api.RebuildResult, error) {
	if err := server.RequireSchema(ctx, d.pool); err != nil {
		return api.RebuildResult{}, err
	}
	began := time.Now()
	messages, err := d.views.RebuildAs(ctx, wait, d.actor)
	return api.RebuildResult{Messages: messages, TookSeconds: api.SecondsOf(time.Since(began))}, eventstore.FromPg(err)
}

// Progress returns the progress of a rebuild.
func (d directMaintainer) Progress(ctx context.Context) (done, total int64, err error) {
	status, err := queries.New(d.pool).Status(ctx)
	if err != nil || status.ViewsAlive {
		return 0, 0, err
	}
	return status.Rebuild.Done, status.Rebuild.Total, nil
}

// VerifyLog compares a page of the log with its seals (stored hashes).
func (d directMaintainer) VerifyLog(ctx context.Context, cursor, expect string) (api.ChainPage, error) {
	store := eventstore.New(d.pool)
	var (
		after  domain.ChainPoint
		digest *domain.Digest
		err    error
	)
	after, err = store.ChainStart(ctx)
	if cursor != "" {
		after, err = domain.ParseChainPoint(cursor)
	}
	if err != nil {
		return api.ChainPage{}, err
	}
	if expect != "" {
		d, err := domain.ParseDigest(expect)
		if err != nil {
			return api.ChainPage{}, err
		}
		digest = &d
	}
	page, err := store.VerifyChain(ctx, after, digest)
	return api.ChainPageOf(page), err
}

// Checkpoint returns the last signed checkpoint.
func (d directMaintainer) Checkpoint(ctx context.Context, since int64) (api.LogCheckpoint, error) {
	last, err := eventstore.New(d.pool).Checkpoint(ctx, since)
	return httpapi.CheckpointOf(&last), err
}

// Examine runs the diagnostic checks on the database.
func (d directMaintainer) Examine(ctx context.Context) (api.Examination, error) {
	return server.Examine(ctx, d.pool), nil
}

// Close closes the connections.
func (d directMaintainer) Close() { d.pool.Close() }

// runWithDatabaseMaintainer adds the --database-url flag to a command, and adapts it to cobra's RunE.
func (c *cli) runWithDatabaseMaintainer(cmd *cobra.Command, do func(ctx context.Context, k databaseMaintainer, p printer) error) {
	url := addDatabaseURLFlag(cmd, "; without it, the command uses the broker")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		k, err := c.databaseMaintainer(cmd, *url)
		if err != nil {
			return err
		}
		defer k.Close()
		defer showStatusLine(cmd)()
		return do(cmd.Context(), k, c.printer(cmd))
	}
}

// databaseMaintainer connects directly to the database if a database URL was given, and to the broker otherwise. Flags take
// precedence over environment variables.
func (c *cli) databaseMaintainer(cmd *cobra.Command, url string) (databaseMaintainer, error) {
	askBroker, askDatabase := cmd.Flags().Changed("url"), cmd.Flags().Changed("database-url")
	if askBroker && askDatabase {
		return nil, usageErrorf(cmd, "give --url or --database-url, not both")
	}
	if url == "" || askBroker || cmd.Flags().Changed("context") && !askDatabase {
		broker, err := c.newClient()
		return remoteMaintainer{broker}, err
	}
	pool, err := pgsession.Open(cmd.Context(), url)
	if err != nil {
		return nil, err
	}
	return directMaintainer{pool, projections.New(pool, newLogger(os.Stderr, slog.LevelInfo)), c.clientName}, nil
}

func rebuildCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rebuild",
		Short: "Rebuild the read models from the log",
		Long: "Rebuild the read models from the log. Meanwhile publishes continue, but polls and settlements can fail\n" +
			"with views_rebuilding. Passwords and tokens stay as they are.\n\n" +
			"The rebuild begins when no open transaction uses the views. Until then, other requests continue.\n" +
			"If transactions keep overlapping, new ones wait for a few seconds.",
	}
	wait := cmd.Flags().Duration("wait", 5*time.Second, "how long to wait for open transactions that use the views; then the error names the session")
	c.runWithDatabaseMaintainer(cmd, func(ctx context.Context, k databaseMaintainer, p printer) error {
		done := pollProgress(ctx, "rebuilding", k.Progress)
		result, err := k.Rebuild(ctx, *wait)
		done()
		if err != nil {
			return err
		}
		return p.printResult(result, "%s rebuilt in %s", pluralize(result.Messages, "message"), result.TookSeconds.Duration().Round(time.Millisecond))
	})
	return cmd
}
