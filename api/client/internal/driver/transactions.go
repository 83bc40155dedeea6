package main

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"leat/api"
	"leat/api/client"
	"leat/api/client/inbox"
	"leat/api/client/pgtx"
	"leat/api/client/projection"
	"leat/api/pubsub"
)

// scenario is one of python/tests/test_transactions.py, which describes its steps.
type scenario struct {
	Name     string
	Attempts [][]string
}

type txFunc = func(pgx.Tx) error

func (j *job) runTxScenarios(ctx context.Context) error {
	pool, err := pgxpool.New(ctx, j.Database)
	if err != nil {
		return err
	}
	defer pool.Close()
	modes, err := j.inboxModes(ctx, pool)
	if err != nil {
		return err
	}
	for mode, once := range modes {
		for _, s := range j.Scenarios {
			entry := mode + "/" + s.Name
			results := []any{}
			for _, steps := range s.Attempts {
				attempt, cancel := context.WithCancel(ctx)
				first, err := once(attempt, entry, func(tx pgx.Tx) error { return j.runSteps(attempt, cancel, tx, entry, steps) })
				results = append(results, first)
				if err != nil {
					results[len(results)-1] = err.Error()
				}
				cancel()
			}
			emit("inbox", eventFields{"result": []any{entry, results}})
		}
	}
	config := projection.Config{Stream: j.Channel, Point: "p", MaxBatch: max(j.Batch, 1)}
	attempts := map[int]int{}
	err = projection.Run(ctx, j.leat, pool, config, func(ctx context.Context, tx pgx.Tx, m client.Message) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		n := int(m.Offset)
		attempts[n]++
		return j.runSteps(ctx, cancel, tx, "projector/"+j.Scenarios[n].Name, j.Scenarios[n].Attempts[min(attempts[n], 2)-1])
	})
	emit("projector", eventFields{"result": []any{"projector", errorCode(err)}})
	return nil
}

// inboxModes returns the ways to reach an inbox, by name.
func (j *job) inboxModes(ctx context.Context, pool *pgxpool.Pool) (map[string]func(context.Context, string, txFunc) (bool, error), error) {
	box, err := inbox.New("billing", "")
	if err != nil {
		return nil, err
	}
	watermill, err := pubsub.NewInbox(pool, pubsub.InboxConfig{Consumer: "billing"})
	if err != nil {
		return nil, err
	}
	single := func(mode pgx.QueryExecMode, nested bool) func(context.Context, string, txFunc) (bool, error) {
		var conn *pgx.Conn
		return func(attempt context.Context, entry string, do txFunc) (first bool, err error) {
			if conn == nil || conn.IsClosed() {
				config := pool.Config().ConnConfig
				config.DefaultQueryExecMode = mode
				if conn, err = pgx.ConnectConfig(ctx, config); err != nil {
					return false, err
				}
			}
			if !nested {
				return box.Once(attempt, conn, entry, do)
			}
			outer := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
				first, err = box.Once(attempt, tx, entry, do)
				return nil // commit whatever the inbox has left
			})
			return first, errors.Join(err, outer)
		}
	}
	db := stdlib.OpenDB(*pool.Config().ConnConfig)
	return map[string]func(context.Context, string, txFunc) (bool, error){
		"pool": func(ctx context.Context, entry string, do txFunc) (bool, error) {
			return box.Once(ctx, pool, entry, do)
		},
		"connection": single(pgx.QueryExecModeCacheStatement, false),
		"simple":     single(pgx.QueryExecModeSimpleProtocol, false),
		"savepoint":  single(pgx.QueryExecModeExec, true),
		"sql": func(ctx context.Context, entry string, do txFunc) (bool, error) {
			return applyOnceViaStdlib(ctx, box, db, entry, do)
		},
		"watermill": func(ctx context.Context, entry string, do txFunc) (first bool, err error) {
			msg := message.NewMessage(entry, nil)
			msg.SetContext(ctx)
			err = watermill.Handler(func(_ *message.Message, tx pgx.Tx) error { first = true; return do(tx) })(msg)
			return first, err
		},
	}, box.Create(ctx, pool)
}

func applyOnceViaStdlib(ctx context.Context, box *inbox.Inbox, db *sql.DB, entry string, do txFunc) (first bool, err error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	err = conn.Raw(func(raw any) (err error) {
		first, err = box.Once(ctx, raw.(*stdlib.Conn).Conn(), entry, do)
		return err
	})
	return first, err
}

func (j *job) runSteps(ctx context.Context, cancel func(), tx pgx.Tx, entry string, steps []string) (err error) {
	for _, step := range steps {
		step, swallow := strings.CutPrefix(step, "try ")
		switch step {
		case "publish":
			_, err = pgtx.Publish(ctx, j.leat, tx, j.Channel+".parked", api.Message{Payload: []byte("1"), RoutingKey: entry})
		case "throw":
			err = errors.New("no order 7")
		case "commit()":
			err = tx.Commit(ctx)
		case "rollback()":
			err = tx.Rollback(ctx)
		case "close the cursor": // pgx has none
		case "close the connection":
			err = tx.Conn().Close(ctx)
		case "time out":
			// A timeout that comes before the statement is sent, or after its response, leaves the transaction intact.
			for broken := error(nil); broken == nil; _, broken = tx.Exec(ctx, "select") {
				short, stop := context.WithTimeout(ctx, 20*time.Millisecond)
				_, err = tx.Exec(short, "select pg_sleep(0.3)")
				stop()
			}
		case "idle":
			<-time.After(50 * time.Millisecond) // outlasts a time limit of a millisecond
		case "cancel":
			cancel()
		default:
			_, err = tx.Exec(ctx, strings.ReplaceAll(step, "ENTRY", entry))
		}
		if err != nil && !swallow {
			return err
		}
	}
	return nil
}

// applyViaInboxThenFail records a message through an inbox, and then fails once, so that the message comes again.
func (j *job) applyViaInboxThenFail(ctx context.Context, d api.Delivery, o handlerInstruction) error {
	conn, err := pgx.Connect(ctx, j.Database)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	box, err := inbox.New("billing", "")
	if err != nil {
		return err
	}
	if err := box.Create(ctx, conn); err != nil {
		return err
	}
	insert := func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "insert into applied values ($1)", d.MessageID)
		return err
	}
	var first bool
	if o.Business == "" && !o.Explicit {
		first, err = box.Once(ctx, conn, d.OriginMessageID.String(), insert)
	} else {
		first, err = box.OnceDelivery(ctx, conn, d, o.Business, insert)
	}
	if first {
		return errors.New("after the effect")
	}
	return err
}

// publishInTransaction publishes in a transaction of the job's database.
func (j *job) publishInTransaction(ctx context.Context) error {
	db, err := sql.Open("pgx", j.Database)
	if err != nil {
		return err
	}
	defer db.Close()
	named, err := client.New(j.URL, client.Options{Client: "billing-v42"})
	if err != nil {
		return err
	}
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	_, err = pgtx.PublishSQL(ctx, named, tx, j.Channel, api.Message{Payload: []byte("1"), Headers: []byte(`{"n": 1}`)})
	return errors.Join(err, tx.Commit())
}
