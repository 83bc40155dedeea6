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
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/supervise"
	"leat/queries"
)

// readConfiguration reads the file of --config.
func readConfiguration(name string) (*api.Configuration, error) {
	data, err := literal.ReadBytes(name)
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

// unloggedTablesLostSQL tests whether a crash or a failover has emptied the unlogged tables since a configuration was applied, which
// writes to leat.topology_writer.
const unloggedTablesLostSQL = `-- server.unloggedTablesLost
select not exists (select from leat.topology_writer)`

// fileDigest returns what the broker says of its --config in leat.brokers.
func (c Config) fileDigest() string {
	if c.parsedConfigFile == nil {
		return ""
	}
	return commands.ConfigurationDigest(*c.parsedConfigFile)
}

// findLaterConfiguration returns the position of the configuration in effect if this broker's file is an earlier one, and no
// person has applied the later. Otherwise it returns 0.
func (b *broker) findLaterConfiguration(ctx context.Context, config Config) (domain.Position, error) {
	if config.parsedConfigFile == nil {
		return 0, nil
	}
	declared, err := b.queries.Declared(ctx)
	if err != nil || !commands.IsSupersededAtStartup(declared.Catalog(), *config.parsedConfigFile) {
		return 0, err
	}
	return declared.Applied.Position, nil
}

// findRevertedConfiguration returns the position of the later configuration if this broker's file is to replace it, and otherwise 0.
// That is so if no running broker may have another file, because the deployment has then been rolled back. If one may, awaits is true.
func (b *broker) findRevertedConfiguration(ctx context.Context, config Config) (reverted domain.Position, awaits bool, err error) {
	later, err := b.findLaterConfiguration(ctx, config)
	if later == 0 {
		return 0, false, err
	}
	b.logger.Info("the broker goes back to its earlier configuration, unless another broker has a different one; finding that out can take 15 s", "file", config.Configuration)
	var heartbeatsLost bool
	if err := b.pool.QueryRow(ctx, unloggedTablesLostSQL).Scan(&heartbeatsLost); err != nil {
		return 0, false, fmt.Errorf("look for other brokers: %w", err)
	}
	if served, err := isServed(ctx, b.pool, heartbeatsLost, new(config.fileDigest())); err != nil || served {
		return 0, served, err
	}
	return later, false, nil
}

// awaitRollback goes back to the broker's earlier file once the brokers with other files have left. They have to stay away for the
// life of a heartbeat, so that their restart, or a crash of the database, does not pass for a rollback.
func (b *broker) awaitRollback(ctx context.Context, config Config) {
	for lastSeen := time.Now(); supervise.Sleep(ctx, time.Second); {
		if b.mayOthersHaveAnotherFile(ctx, config) {
			lastSeen = time.Now()
		}
		if time.Since(lastSeen) < eventstore.BrokerLife {
			continue
		}
		// A broker names its file before it applies it. So this second look finds the one that has applied the later file.
		later, err := b.findLaterConfiguration(ctx, config)
		if err != nil || b.mayOthersHaveAnotherFile(ctx, config) {
			lastSeen = time.Now()
			continue
		}
		config.revertedConfiguration = later
		if later == 0 {
			return
		}
		if err := b.applyConfigFile(ctx, config); err != nil && ctx.Err() == nil {
			b.logger.Error("the broker cannot go back to its configuration, and serves with the later one", "error", err)
		}
		return
	}
}

// mayOthersHaveAnotherFile is also true if the database does not answer.
func (b *broker) mayOthersHaveAnotherFile(ctx context.Context, config Config) bool {
	ctx, cancel := context.WithTimeout(ctx, eventstore.BrokerLife/3)
	defer cancel()
	var heartbeats []string
	err := b.pool.QueryRow(ctx, heartbeatsSQL, config.fileDigest()).Scan(&heartbeats)
	return err != nil || len(heartbeats) > 0
}

// applyOnce names the broker's file first, so that a broker with an earlier file sees who has the later one.
func (b *broker) applyOnce(ctx context.Context, config Config) (api.Plan, *queries.Configuration, error) {
	if err := b.notifier.Register(ctx, b.pool); err != nil {
		return api.Plan{}, nil, err
	}
	return b.api.ApplyOnce(ctx, configuringActor(), *config.parsedConfigFile, config.revertedConfiguration)
}

// applyConfigFile applies the file of --config if it is new, or if the deployment has gone back to it. So a file has its effect
// once, however many brokers start with it, and a restart undoes nothing that a person has changed since.
func (b *broker) applyConfigFile(ctx context.Context, config Config) error {
	if config.parsedConfigFile == nil {
		return nil
	}
	for {
		plan, instead, err := b.applyOnce(ctx, config)
		if err == nil {
			b.logConfigured(config.Configuration, plan, instead)
			return b.accessGuard.Refresh(ctx)
		}
		if errors.Is(err, &domain.Error{Code: domain.ConfigRefused}) && config.revertedConfiguration != 0 {
			// Keep serving: going back needs --force or another file, and leat config apply needs a broker.
			b.logger.Error("the broker cannot go back to its configuration, and serves with the later one", "file", config.Configuration, "error", withProblemList(err))
			return nil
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
		switch {
		case change.Action == api.ActionDelete && plan.Position > 0:
			b.logger.Info("the file has replaced this link", "file", name, change.Kind, change.Name)
		case change.Action == api.ActionKeep || change.Action == api.ActionDelete:
			warning = cmp.Or(warning, "this "+change.Kind+" stays") + ", although the file no longer lists it; leat config apply --prune deletes it"
		}
		if warning != "" && instead == nil {
			b.logger.Warn(warning, "file", name, change.Kind, change.Name)
		}
	}
	if counts[api.ActionKeep] > 0 && instead == nil {
		b.logger.Warn(plan.PruneWarning, "file", name)
	}
	created, changed := counts[api.ActionCreate], counts[api.ActionChange]+counts[api.ActionDelete]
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
	applied, undecoded := commands.Drift(catalog)
	differences, err := commands.NotInEffect(catalog, *d.configFile)
	switch err = cmp.Or(unread, undecoded, err); {
	case err != nil:
		d.fail("config", "", "the configuration cannot be read: %v", err)
	case len(differences) > 0:
		warning := cmp.Or(applied, &api.Applied{}).PruneWarning()
		d.notice("config", "leat config plan FILE --prune -- and then leat config apply. Read the plan first: "+warning,
			"this broker's --config is not in effect, because another file was applied last. They differ in %s", describeDifferences(differences))
	case commands.IsLastApplied(catalog, *d.configFile) && applied.Drift > 0:
		d.notice("config", "leat config plan", "objects that differ from this broker's --config: %d", applied.Drift)
	default:
		d.pass("config", "")
	}
}

// describeDifferences names the first few objects of a plan, with the settings that differ. It does not name users and virtual
// hosts, which only administrators may see.
func describeDifferences(changes []api.Change) string {
	const most = 5
	var texts []string
	for _, change := range changes[:min(len(changes), most)] {
		if change.Kind == "user" || change.Kind == "vhost" {
			texts = append(texts, "a "+change.Kind)
			continue
		}
		text := change.Kind + " " + change.Name
		if change.Action == api.ActionChange {
			settings := make([]string, len(change.Settings))
			for i, s := range change.Settings {
				settings[i] = s.Setting
			}
			text += " (" + strings.Join(settings, ", ") + ")"
		}
		texts = append(texts, text)
	}
	if len(changes) > most {
		texts = append(texts, fmt.Sprintf("and %d more", len(changes)-most))
	}
	return strings.Join(texts, ", ")
}
