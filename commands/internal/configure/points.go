package configure

import (
	"context"
	"slices"
	"strings"

	"leat/commands/internal/points"
	"leat/eventstore/spec"
)

// checkPoints refuses a configuration that has a point twice.
func checkPoints(c spec.Configuration) error {
	seen := map[string]bool{}
	for _, s := range c.Points {
		if seen[s.Name()] {
			return invalid("points", "has %s twice", s.Name())
		}
		seen[s.Name()] = true
	}
	return nil
}

func (c *planExecutor) point(ctx context.Context, action string, change *spec.Change) error {
	s := c.points[change.Name].Complete()
	if action == spec.ActionDelete {
		return points.Delete(ctx, c.db, c.actor, s.Stream, s.Point)
	}
	change.Warning = s.Retry.Warning()
	patch := points.Patch{Match: s.Match}
	if action == spec.ActionChange {
		s.Match = nil // Alter sets the filter; Declare rejects a changed filter or partition count
	}
	if err := points.Declare(ctx, c.db, c.actor, s); err != nil {
		return err
	}
	if slices.ContainsFunc(change.Settings, func(c spec.SettingChange) bool {
		return c.Setting != "partitions" && !strings.HasPrefix(c.Setting, "match.")
	}) {
		patch.MaxAttempts, patch.ParkIn, patch.Retry = &s.MaxAttempts, &s.ParkIn, s.Retry
	}
	return points.Alter(ctx, c.db, c.actor, s.Stream, s.Point, patch)
}
