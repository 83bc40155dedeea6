package commands

import (
	"context"
	"strings"

	"leat/commands/internal/check"
	"leat/commands/internal/stmt"
)

const setLogNameSQL = `-- commands.setLogName
select leat_core.name_log($1, nullif($2, ''))`

// NameLog gives the log a name for people, or removes it with "". The error is invalid_field for a name that has control
// characters or more than 255 bytes.
func (b Broker) NameLog(ctx context.Context, actor, name string) error {
	leave, err := b.env.Enter()
	if err != nil {
		return err
	}
	defer leave()
	var f check.Faults
	f.Label("actor", actor)
	f.Label("name", name)
	if err := f.Err(); err != nil {
		return err
	}
	return stmt.QueryRow(ctx, b.env.Pool, setLogNameSQL, []any{strings.TrimSpace(name), actor}, nil)
}
