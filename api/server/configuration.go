package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"leat/api"
	httpapi "leat/api/http"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

// readConfiguration reads the file of --config.
func readConfiguration(name string) (*api.Configuration, error) {
	data, err := os.ReadFile(name)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	file, err := httpapi.ParseConfiguration(data)
	if err != nil {
		return nil, fmt.Errorf("read the configuration %s: %w", name, withProblemList(err))
	}
	return &file, nil
}

// withProblemList expands an error to list each of its problems on its own line.
func withProblemList(err error) error {
	e, ok := errors.AsType[*domain.Error](err)
	if !ok || len(e.Errors) < 2 {
		return err
	}
	lines := make([]string, len(e.Errors))
	for i := range e.Errors {
		lines[i] = e.Errors[i].Error()
	}
	return errors.New(strings.Join(lines, "\n"))
}

// applyConfigFile applies the file of --config, unless it was applied before. So a file has its effect once, however many
// brokers start with it, and a restart undoes no later change.
func (b *broker) applyConfigFile(ctx context.Context, config Config) error {
	if config.parsedConfigFile == nil {
		return nil
	}
	for {
		plan, instead, err := b.api.ApplyOnce(ctx, configuringActor(), *config.parsedConfigFile)
		if err == nil {
			b.logConfigured(config.Configuration, plan, instead)
			return b.accessGuard.Refresh(ctx)
		}
		if !isTemporary(err) {
			if !config.schemaUpgraded || ctx.Err() != nil {
				return fmt.Errorf("apply the configuration %s: %w", config.Configuration, withProblemList(err))
			}
			// The configuration passed its dry run before the schema upgrade, but the database has changed since. Keep
			// serving, because the upgrade has locked out all older brokers.
			b.logger.Error("the configuration is refused, and the broker serves without it, because it has upgraded the database", "file", config.Configuration, "error", withProblemList(err))
			return nil
		}
		b.logger.Warn("the start waits until the configuration can be applied", "file", config.Configuration, "error", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(time.Second):
		}
	}
}

// configuringActor returns the actor (leat@host) recorded in the events that the broker appends when it applies its
// configuration file.
func configuringActor() string {
	host, _ := os.Hostname() // on error, the actor is just leat@
	return "leat@" + host
}

func isTemporary(err error) bool {
	e, ok := errors.AsType[*domain.Error](err)
	return ok && e.Code.Temporary()
}

// logConfigured logs the outcome of applying the configuration file.
func (b *broker) logConfigured(name string, plan api.Plan, instead *queries.Configuration) {
	for _, warning := range plan.Warnings {
		b.logger.Warn(warning, "file", name)
	}
	counts := map[string]int{}
	for _, change := range plan.Changes {
		counts[change.Action]++
		warning := change.Warning
		if change.Action == api.ActionKeep {
			warning = cmp.Or(warning, "this "+change.Kind+" stays") + ", although the file no longer lists it; leat config apply --prune deletes it"
		}
		if warning != "" && instead == nil {
			b.logger.Warn(warning, "file", name, change.Kind, change.Name)
		}
	}
	if plan.PruneWarning != "" && instead == nil {
		b.logger.Warn(plan.PruneWarning, "file", name)
	}
	created, changed := counts[api.ActionCreate], counts[api.ActionChange]
	switch {
	case plan.Position > 0:
		b.logger.Info("the configuration was applied", "file", name, "created", created, "changed", changed, "position", plan.Position)
	case instead != nil:
		b.logger.Warn("this configuration is not applied, because a later one has replaced it; leat config apply would go back to it",
			"file", name, "later", instead.Position, "by", instead.Actor, "at", instead.At)
	case created+changed > 0:
		b.logger.Warn("the configuration was applied before, and later changes stay; leat config plan shows them", "file", name, "differences", created+changed)
	default:
		b.logger.Info("everything is as the configuration says", "file", name)
	}
}

// checkConfigFile reports whether the broker's --config is in effect. It is only a notice if not, because that is normal
// for the old brokers during a deployment.
func (d *doctor) checkConfigFile(ctx context.Context) {
	if d.configFile == nil {
		return
	}
	declared, unread := d.queries.Declared(ctx)
	catalog := declared.Catalog()
	applied, err := commands.Drift(catalog)
	switch err = cmp.Or(unread, err); {
	case err != nil:
		d.fail("config", "", "the configuration cannot be read: %v", err)
	case !commands.IsLastApplied(catalog, *d.configFile):
		warning := cmp.Or(applied, &api.Applied{}).PruneWarning()
		d.notice("config", "leat config plan FILE --prune -- and then apply it. Read the plan first: "+warning,
			"this broker's --config is not in effect: it is not the file that was applied last, and a start applies each file only once")
	case applied.Drift > 0:
		d.notice("config", "leat config plan", "objects that were changed since this broker's --config was applied: %d", applied.Drift)
	default:
		d.pass("config", "")
	}
}
