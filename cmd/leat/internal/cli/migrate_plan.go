package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"leat/api/server"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations"
)

// planMigration returns the result of leat migrate --dry-run.
func planMigration(ctx context.Context, pool *pgxpool.Pool) (migrationResult, error) {
	plan, err := migrations.ReadPlan(ctx, pool, server.Functions()...)
	if err != nil {
		return migrationResult{}, fmt.Errorf("plan the migration: %w", err)
	}
	m := migrationResult{From: plan.From, To: plan.To, Functions: plan.Functions && plan.Owner == "", DryRun: true, Locks: plan.Locks, Rights: plan.Rights}
	for _, step := range plan.Steps {
		m.Steps = append(m.Steps, migrationStep(step))
	}
	if len(m.Locks) == 0 {
		return m, nil
	}
	err = eventstore.AwaitUnused(ctx, pool, time.Second)
	if busy, ok := errors.AsType[*domain.Error](err); ok && busy.Code == domain.Busy {
		m.WaitsFor = busy.Message
		err = nil
	}
	return m, err
}

// describeDryRun explains the result of a dry run.
func (m migrationResult) describeDryRun(t *table) {
	if m.From == m.To {
		t.row(fmt.Sprintf("the schema is at version %d already", m.To))
	} else {
		t.row(fmt.Sprintf("the schema would go from version %d to %d", m.From, m.To))
	}
	reads := map[string]int64{}
	for _, step := range m.Steps {
		t.row(step.Name)
		for _, change := range step.Changes {
			t.row("    " + change)
		}
		maps.Copy(reads, step.Reads)
	}
	if m.Functions {
		t.row("the SQL functions would be replaced")
	}
	if m.Rights {
		t.row("the roles of Leat would get the rights that they lack")
	}
	if len(m.Locks) == 0 {
		t.row("no table would be locked")
		return
	}
	t.row(fmt.Sprintf("%s would be locked against reads and writes until the commit:", pluralize(len(m.Locks), "table")))
	for tables := range slices.Chunk(slices.Sorted(slices.Values(m.Locks)), 5) {
		t.row("    " + strings.Join(tables, " "))
	}
	if len(reads) == 0 {
		t.row("no migration reads the rows of a table, so the pause does not depend on the amount of data")
	} else {
		t.row("the pause grows with these tables, which may be read or rewritten:")
	}
	for _, name := range slices.Sorted(maps.Keys(reads)) {
		t.row("    "+name, pluralize(reads[name], "byte"))
	}
	t.row("brokers of earlier releases could no longer use the database")
	if m.WaitsFor != "" {
		t.row("the upgrade would have to wait: " + terminalSafe(m.WaitsFor))
	}
}
