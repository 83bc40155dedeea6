package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

// readers looks for points and mirrors that have lost messages to retention, and for mirrors that have stopped.
func (d *doctor) readers(ctx context.Context) {
	before := len(d.checks)
	points, err := d.queries.AllPoints(ctx)
	mirrors, failed := d.queries.Mirrors(ctx)
	if err = errors.Join(err, failed); err != nil {
		d.wrong("readers", "", "%v", err)
	}
	for _, p := range points {
		if p.Lost > 0 {
			d.wrong("readers", fmt.Sprintf("leat point reset %s %s --from earliest", shellWord(p.Stream), shellWord(p.Name)),
				"retention has removed %d messages of stream %s that point %s had not committed: its readers get offset_gone", p.Lost, p.Stream, p.Name)
		}
	}
	for _, m := range mirrors {
		if m.Lost > 0 {
			d.wrong("readers", "", "retention has removed %d messages that the target of mirror %s lacks: "+
				"stop and declare the mirror to accept the gap", m.Lost, m.Name)
		}
		if m.Failure != "" {
			d.wrong("readers", "", "mirror %s has stopped: %s", m.Name, m.Failure)
		}
	}
	if len(d.checks) == before {
		d.ok("readers", "")
	}
}

func shellWord(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
