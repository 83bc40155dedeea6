package main

import (
	"bytes"
	"context"
	"errors"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api/client"
	"leat/api/client/projection"
)

// rebuildKeys is the job of python/tests/test_rebuild_keys.py.
func (j *job) rebuildKeys(ctx context.Context) error {
	pool, err := pgxpool.New(ctx, j.Database)
	if err != nil {
		return err
	}
	defer pool.Close()
	deleteRows := func(ctx context.Context, tx pgx.Tx, key string) error {
		emit("delete", eventFields{"key": key})
		for _, err := os.Stat(j.Gate); j.Gate != "" && err != nil; _, err = os.Stat(j.Gate) {
			<-time.After(20 * time.Millisecond)
		}
		_, err := tx.Exec(ctx, "delete from applied where id in (select id from owners where key = $1)", key)
		return err
	}
	apply := func(ctx context.Context, tx pgx.Tx, m client.Message) error {
		if bytes.Contains(m.Headers, []byte(`"unfixed"`)) {
			return errors.New("no order 7")
		}
		emit("apply", eventFields{"place": []int64{int64(m.Offset), m.Version}})
		_, err := tx.Exec(ctx, "insert into applied values ($1)", m.MessageID)
		return err
	}
	applyAll := func(ctx context.Context, tx pgx.Tx, batch []client.Message) (err error) {
		emit("batch", eventFields{"size": len(batch)})
		for _, m := range batch {
			err = errors.Join(err, apply(ctx, tx, m))
		}
		return err
	}
	config := projection.Config{Stream: j.Channel, Point: j.Point, MaxBatch: j.Batch, HoldKeysIn: j.Hold, Inbox: j.Inbox}
	var result projection.RebuildResult
	if j.Batches {
		result, err = projection.RebuildKeysBatches(ctx, j.leat, pool, config, j.Keys, deleteRows, applyAll)
	} else {
		result, err = projection.RebuildKeys(ctx, j.leat, pool, config, j.Keys, deleteRows, apply)
	}
	if err == nil {
		emit("rebuilt", eventFields{"result": []any{result.Rebuilt, result.Refused}})
	}
	return err
}
