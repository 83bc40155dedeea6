package configure

import (
	"context"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/points"
	"leat/commands/internal/stmt"
	"leat/commands/internal/usage"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// parallelLinks returns the existing links between channels that c links too. If an earlier file has declared one of them
// and c omits it, c replaces it.
func (d currentCatalog) parallelLinks(c spec.Configuration) map[itemKey]bool {
	linked := map[[2]string]bool{}
	for _, s := range c.Links {
		linked[[2]string{s.Source, s.Target}] = true
	}
	parallel := map[itemKey]bool{}
	for _, s := range d.Configuration.Links {
		if linked[[2]string{s.Source, s.Target}] {
			parallel[itemKey{kindLink, d.linkName(d.Configuration, s)}] = true
		}
	}
	return parallel
}

// deleteLink deletes a link that is pruned or replaced. A request has to ask for that, since the link may be another file's.
func (c *planExecutor) deleteLink(ctx context.Context, name string) error {
	id := c.existingLinks[name]
	if !c.mayDeleteLinks {
		return domain.NewError(domain.LinkConflict, "The link %s of an earlier file would go on routing beside this file's. "+
			"Replace it with --prune, delete it with leat link delete %d, or list it too.", name, id)
	}
	return c.DeleteLink(ctx, c.actor, id)
}

const channelsInUseSQL = `-- commands.channelsInUse
select u.name, u.reason from leat_core.channels_in_use($1, $2) u`

// findChannelsInUse finds out which of the pruned channels need force although they may be empty. It has to precede the changes,
// which remove links and hold up publishes.
func (c *planExecutor) findChannelsInUse(ctx context.Context, waiters *usage.Tracker, changes []spec.Change) error {
	var pruned []string
	for _, change := range changes {
		if change.Kind == kindChannel && change.Action == spec.ActionDelete {
			pruned = append(pruned, change.Name)
		}
	}
	if c.force || pruned == nil {
		return nil
	}
	waitedOn, err := waiters.WaitedOn(ctx, c.db)
	if err != nil {
		return err
	}
	c.inUse = map[string]string{}
	return stmt.Run(ctx, c.db, stmt.Statement{SQL: channelsInUseSQL, Args: []any{pruned, waitedOn}, Read: func(rows pgx.Rows) error {
		var name, reason string
		_, err := pgx.ForEachRow(rows, []any{&name, &reason}, func() error {
			c.inUse[name] = reason
			return nil
		})
		return err
	}})
}

// deleteChannel prunes a channel. That it holds messages takes precedence over other reasons for a refusal.
func (c *planExecutor) deleteChannel(ctx context.Context, change *spec.Change) error {
	err := c.applyDestructive(ctx, change, catalog.DeleteChannel{Name: change.Name, Force: c.force})
	if reason := c.inUse[change.Name]; err == nil && reason != "" {
		return domain.NewError(domain.ChannelInUse, "Channel %s %s. List it in the file, or prune it with --force.", change.Name, reason)
	}
	return err
}

// prunedPoint has what an operator needs to create a pruned point again where it was.
type prunedPoint struct {
	spec.PointSettings
	Next *domain.Offset `json:"next,omitempty"` // nil if a release up to 1.15.0 has pruned it
}

// prunePoint deletes a point, and notes it for the applied configuration.
func (c *planExecutor) prunePoint(ctx context.Context, s spec.PointSettings) error {
	next, err := points.Delete(ctx, c.db, c.actor, s.Stream, s.Point)
	if err == nil {
		kept := spec.PointSettings{Stream: s.Stream, Point: s.Point, Partitions: s.Partitions, Match: s.Match, SingleActive: s.SingleActive}
		c.prunedPoints = append(c.prunedPoints, prunedPoint{kept, &next})
	}
	return err
}
