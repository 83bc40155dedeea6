// Package configure plans and applies configurations.
//
// It flattens the current catalog and the configuration into settings (items.go), compares them (plan.go), and
// runs each difference as a catalog command, all in one transaction (changes.go). pruning.go guards deletions, and
// startup.go relates a broker's own file to the configuration in effect.
package configure

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"leat/commands/internal/catalog"
	"leat/commands/internal/usage"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
)

// Reader reads the state on which a plan is decided. *queries.Queries implements it.
type Reader interface {
	// CatalogTx returns everything that is declared.
	CatalogTx(ctx context.Context, tx pgx.Tx) (spec.Catalog, error)
}

// Request says what to do with a configuration.
type Request struct {
	Reader Reader
	Actor  string
	File   *spec.Configuration // nil: the configuration that was applied last
	Apply  bool                // false: only plan
	Once   bool                // a broker starts with the file: if it was applied before, plan it but do not apply it again
	Users  bool                // the caller may change users and virtual hosts
	Prune  bool                // delete what earlier configurations declared and this one does not list
	Force  bool                // proceed even if messages are lost, or a pruned channel is in use

	// Replaces is the position of a config.applied event. While that is the latest one, Once does apply a file again.
	Replaces domain.Position
}

// errDryRun rolls back the transaction of a dry run.
var errDryRun = errors.New("only planned")

// Run plans or applies a configuration. Planning executes all changes and rolls them back, to find out which would
// fail.
func Run(ctx context.Context, d catalog.Declarations, waiters *usage.Tracker, how Request) (plan spec.Plan, instead *spec.Catalog, err error) {
	err = catalog.Together(ctx, d, func(tx pgx.Tx, d catalog.Declarations) error {
		stored, err := how.Reader.CatalogTx(ctx, tx)
		if err != nil {
			return err
		}
		now := currentCatalog{stored}
		before, err := now.lastApplied()
		if err != nil {
			return err
		}
		to := before.Configuration
		digest := before.currentFileDigest()
		if how.File != nil {
			to = *how.File
			digest = digestOf(*how.File)
		} else if digest == "" {
			return domain.NewError(domain.NotFound, "No configuration was applied yet.")
		}
		for _, candidate := range slices.Compact([]string{digest, digestOf(withoutSingleActiveOff(to))}) {
			if err := before.restoreDigest(ctx, tx, candidate); err != nil {
				return err
			}
		}
		if !how.Users {
			to.Users = nil
			to.VHosts = nil
		}
		if err := now.checkLinks(to); err != nil {
			return err
		}
		if err := checkPoints(to); err != nil {
			return err
		}
		var wanted spec.Configuration
		plan.Changes, wanted = now.plan(before, to, how.Prune)
		plan.UnmanagedLinks = now.unmanagedLinks(before, to, wanted)
		plan.PruneWarning = now.pruneWarning(plan.Changes)
		_, plan.Warnings = now.withKeptSharing(to.Points)
		if known := before.knownDigest(to, digest); how.Once && known != "" {
			if known == before.currentFileDigest() {
				return errDryRun
			}
			if stored.Applied.Position != how.Replaces {
				instead = &stored
				return errDryRun
			}
		}
		plan.Warnings = append(plan.Warnings, now.warnings(before, to, plan.Changes, how)...)
		work := now.newExecutor(tx, d, wanted, how)
		if err := work.findChannelsInUse(ctx, waiters, plan.Changes); err != nil {
			return err
		}
		if err := work.applyChanges(ctx, plan.Changes); err != nil {
			return err
		}
		if !how.Apply {
			return errDryRun
		}
		if err := rejectedChangesError(plan.Changes); err != nil {
			return err
		}
		after := before.afterApplying(to, digest, plan.Changes, work.prunedPoints)
		after.AppliedBy = how.appliedBy()
		plan.Position, err = work.recordApplied(ctx, before, after, plan.Changes)
		return err
	})
	if errors.Is(err, errDryRun) {
		err = nil
	}
	return plan, instead, err
}

const pseudonymSQL = `-- commands.pseudonym
select leat_core.pseudonym($1)`

// restoreDigest restores a file's digest in the list of applied files if an erasure replaced it with a pseudonym, so that
// the file is not applied twice.
func (a appliedConfig) restoreDigest(ctx context.Context, tx pgx.Tx, digest string) error {
	var alias string
	if err := tx.QueryRow(ctx, pseudonymSQL, digest).Scan(&alias); err != nil {
		return err
	}
	if i := slices.Index(a.Files, alias); i >= 0 {
		a.Files[i] = digest
	}
	return nil
}

// Drift describes the configuration that was applied last, and counts the objects that differ from it. It
// returns nil if none was applied.
func Drift(c spec.Catalog) (*spec.Applied, error) {
	now := currentCatalog{c}
	last, err := now.lastApplied()
	if err != nil || c.Applied == nil {
		return nil, err
	}
	about := *c.Applied
	changes, _ := now.plan(last, last.Configuration, false)
	for _, change := range changes {
		if change.Action != spec.ActionKeep {
			about.Drift++
		}
	}
	return &about, nil
}
