// Command orms runs the job "transactions" of python/tests/test_transactions.py with database/sql and the ORMs on top of it.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	_ "github.com/uptrace/bun/driver/pgdriver"
	"golang.org/x/sync/errgroup"
	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
)

type job struct {
	URL, Database, Channel string
	Batch                  int
	Scenarios              []struct {
		Name     string
		Attempts [][]string
	}

	leat *client.Client
}

// needsGuard lists the scenarios in which a client intercepts the end of the transaction. A *sql.Tx does not allow that, so
// they end as partial commits, which TestSQLReportsAnEndedTransaction in api/internal/apptx checks.
var needsGuard = []string{"commits", "commits and fails", "commits in SQL and fails", "rolls back in SQL"}

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	var j job
	if err := json.Unmarshal([]byte(os.Args[1]), &j); err != nil {
		return err
	}
	if j.leat, err = client.New(j.URL, client.Options{}); err != nil {
		return err
	}
	pools := map[string]*sql.DB{}
	for _, driver := range []string{"pgx", "postgres", "pg"} {
		if pools[driver], err = sql.Open(driver, j.Database); err != nil {
			return err
		}
	}
	gorm, err := withGORM(pools["pgx"], false)
	if err != nil {
		return err
	}
	prepared, err := withGORM(pools["pgx"], true)
	if err != nil {
		return err
	}
	modes, ctx := errgroup.WithContext(ctx)
	modes.Go(func() error { return plainSQL(pools["pgx"]).play(ctx, &j, "stdlib") })
	modes.Go(func() error { return plainSQL(pools["postgres"]).play(ctx, &j, "pq") })
	modes.Go(func() error { return gorm.play(ctx, &j, "gorm") })
	modes.Go(func() error { return prepared.play(ctx, &j, "gorm-prepared") })
	modes.Go(func() error { return withSqlx(pools["postgres"]).play(ctx, &j, "sqlx") })
	modes.Go(func() error { return withBun(pools["pg"]).play(ctx, &j, "bun") })
	modes.Go(func() error { return withEnt(pools["pgx"]).play(ctx, &j, "ent") })
	return modes.Wait()
}

var outputMu sync.Mutex

func emit(event, name string, result any) {
	outputMu.Lock()
	defer outputMu.Unlock()
	_ = json.NewEncoder(os.Stdout).Encode(map[string]any{"event": event, "result": []any{name, result}})
}

func (l library[T]) play(ctx context.Context, j *job, mode string) error {
	if err := errors.Join(l.playInbox(ctx, j, mode), l.playProjector(ctx, j, mode)); err != nil {
		return fmt.Errorf("%s: %w", mode, err)
	}
	return nil
}

func (l library[T]) playInbox(ctx context.Context, j *job, mode string) error {
	box, err := inbox.NewSQL(l.adapter, "billing", "")
	if err != nil {
		return err
	}
	if err := box.Create(ctx); err != nil {
		return err
	}
	for _, s := range j.Scenarios {
		if slices.Contains(needsGuard, s.Name) {
			continue
		}
		entry := mode + "/" + s.Name
		results := []any{}
		for _, steps := range s.Attempts {
			attempt, cancel := context.WithCancel(ctx)
			first, err := box.Once(attempt, entry, func(tx T) error { return l.runSteps(attempt, cancel, j, tx, entry, steps) })
			results = append(results, first)
			if err != nil {
				results[len(results)-1] = err.Error()
			}
			cancel()
		}
		emit("inbox", entry, results)
	}
	return errorOf(box.Prune(ctx, time.Hour))
}

func (l library[T]) playProjector(ctx context.Context, j *job, mode string) error {
	if _, err := j.leat.DeclarePoint(ctx, j.Channel, mode, api.PointSpec{From: "earliest"}); err != nil {
		return err
	}
	quick := new(api.Duration(20 * time.Millisecond))
	if _, err := j.leat.AlterPoint(ctx, j.Channel, mode, api.PointPatch{Retry: &api.RetryPatch{BaseDelay: quick, MaxDelay: quick}}); err != nil {
		return err
	}
	name := "projector-" + mode
	seen := map[int]bool{}
	config := projection.Config{Stream: j.Channel, Point: mode, MaxBatch: max(j.Batch, 1)}
	err := projection.RunSQL(ctx, j.leat, l.adapter, config, func(ctx context.Context, tx T, m client.Message) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		s := j.Scenarios[m.Offset]
		steps := s.Attempts[0]
		if seen[int(m.Offset)] || slices.Contains(needsGuard, s.Name) {
			steps = s.Attempts[1]
		}
		seen[int(m.Offset)] = true
		return l.runSteps(ctx, cancel, j, tx, name+"/"+s.Name, steps)
	})
	emit("projector", name, fmt.Sprint(err))
	return nil
}

var insertStep = regexp.MustCompile(`^insert into effects values \('ENTRY', '(\w+)'\)$`)

func (l library[T]) runSteps(ctx context.Context, cancel func(), j *job, tx T, entry string, steps []string) (err error) {
	for _, step := range steps {
		step, swallow := strings.CutPrefix(step, "try ")
		switch step {
		case "publish":
			_, err = pgtx.PublishIn(ctx, j.leat, l.tx(tx), j.Channel+".parked", api.Message{Payload: []byte("1"), RoutingKey: entry})
		case "throw":
			err = errors.New("no order 7")
		case "commit()":
			err = l.commit(tx)
		case "rollback()":
			err = l.rollback(tx)
		case "close the cursor": // database/sql has none
		case "close the connection": // a *sql.Tx hides it
			_ = l.exec(ctx, tx, "select pg_terminate_backend(pg_backend_pid())")
		case "time out":
			// A timeout that comes before the statement is sent, or after its response, leaves the transaction intact.
			for broken := error(nil); broken == nil; broken = l.exec(ctx, tx, "select") {
				short, stop := context.WithTimeout(ctx, 20*time.Millisecond)
				err = l.exec(short, tx, "select pg_sleep(0.3)")
				stop()
			}
		case "idle":
			<-time.After(50 * time.Millisecond) // outlasts a time limit of a millisecond
		case "cancel":
			cancel()
		default:
			if match := insertStep.FindStringSubmatch(step); match != nil {
				err = l.insert(ctx, tx, effect{entry, match[1]})
			} else {
				err = l.exec(ctx, tx, strings.ReplaceAll(step, "ENTRY", entry))
			}
		}
		if err != nil && !swallow {
			return err
		}
	}
	return nil
}
