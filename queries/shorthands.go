package queries

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/eventstore"
	"leat/queries/internal/request"
	"leat/queries/internal/stmt"
)

// The plain reads of this package use these helpers in almost every function, so they have short names here.

const (
	sqlReady      = stmt.Ready
	sqlDelayed    = stmt.Delayed
	sqlInFlight   = stmt.InFlight
	sqlDead       = stmt.Dead
	sqlLaneReady  = stmt.LaneReady
	customPlanSQL = stmt.CustomPlanSQL
	maxPageBytes  = request.MaxPageBytes
)

var (
	wrapPgError       = stmt.Wrap
	nullIfEmpty       = stmt.NullIfEmpty
	optionalTime      = stmt.OptionalTime
	int32s            = stmt.Int32s[eventstore.ChannelID]
	checkText         = request.CheckText
	checkLimit        = request.CheckLimit
	invalidFieldError = request.InvalidField
	channelNotFound   = request.ChannelNotFound
)

// Fields:
//
//	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
type querier = stmt.Querier

func collect[T any](ctx context.Context, db querier, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	return stmt.Collect(ctx, db, scan, sql, args...)
}

func queryWithGenericPlan[T any](ctx context.Context, db stmt.Batcher, scan pgx.RowToFunc[T], sql string, args ...any) ([]T, error) {
	return stmt.WithGenericPlan(ctx, db, scan, sql, args...)
}
