package mirrors

import (
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/eventstore/domain"
	"leat/eventstore/supervise"
)

// Runner runs the mirrors of a broker. All fields are required.
type Runner struct {
	Pool   *pgxpool.Pool
	Logger *slog.Logger
	LogID  domain.LogID
	// Assigned lists the mirrors that this broker has to run now.
	Assigned func(context.Context) ([]Mirror, error)
	// Resolve turns the URL of a target into its address.
	Resolve func(url string) (Address, error)
	// Subscribe begins to read a stream.
	Subscribe func(context.Context, domain.SubscribeRequest) (Subscription, error)
	// Follow begins to read the log.
	Follow func(ctx context.Context, from domain.Position) (Log, error)
}

// Mirror is the declaration of a mirror.
type Mirror struct {
	Name       string
	Stream     string // "" for the log
	Target     string
	DeclaredAt time.Time
}

var mirrorsTask = supervise.DeclareWork("mirrors", `exists (select from leat.mirrors)`)

// Run works until the context ends, and retries while the database or a target is unavailable.
func (r *Runner) Run(ctx context.Context) error {
	supervise.Each(ctx, &supervise.Task{Name: mirrorsTask, Logger: r.Logger}, retryInterval, r.Assigned, func(ctx context.Context, m Mirror) {
		w := worker{Runner: r, Mirror: m, task: supervise.Task{Name: "mirror " + m.Name, Logger: r.Logger}, batchByteLimit: maxBatchBytes}
		w.task.Repeat(ctx, w.runOnce)
	})
	return nil
}
