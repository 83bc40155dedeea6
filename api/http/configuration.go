package httpapi

import (
	"context"
	"net/http"
	"reflect"
	"slices"

	"leat/api"
	"leat/api/access"
	"leat/api/internal/strict"
	"leat/commands"
	"leat/eventstore/domain"
	"leat/queries"
)

// maxConfigurationBytes is the greatest size of a configuration. It is enough for 10,000 channels.
const maxConfigurationBytes = 8 << 20

// ParseConfiguration reads a configuration in YAML or JSON. The error lists all faults, each with its line.
func ParseConfiguration(data []byte) (api.Configuration, error) {
	c, err := strict.DecodeYAML[api.Configuration](data)
	if err == nil && c.Channels == nil && c.Links == nil && c.Points == nil && c.Relays == nil && c.Mirrors == nil && c.Schedules == nil && c.Users == nil && c.VHosts == nil {
		err = domain.NewError(domain.InvalidRequest, "The configuration is empty.")
	}
	return c, err
}

var getConfigurationDoc = operation{
	id: "getConfiguration", summary: "Get a configuration that declares everything as it is now, or as it was",
	description: "Settings that have their defaults are left out. Sections other than users are there even if they are empty. " +
		"Users and virtual hosts are there only for administrators, and with asOf for auditors.",
	query:     []parameter{asOfParameter()},
	responses: okResponses[api.Configuration]("The configuration."),
}

func (s *server) getConfiguration(c *call) error {
	var declared queries.Declared
	moment, err := s.resolveCatalogAsOf(c)
	if moment != nil {
		declared, err = s.Queries.DeclaredAsOf(c.ctx(), *moment)
	} else if err == nil {
		declared, err = s.Queries.Declared(c.ctx())
	}
	if err != nil {
		return err
	}
	// Operators apply an auditor's export of the present, and may not apply users.
	withUsers := s.hasRight(c, access.Administer, "") || moment != nil && s.hasRight(c, access.Review, "")
	all := commands.Export(declared.Catalog(), withUsers)
	return c.respond(http.StatusOK, all)
}

var configurationBodies = []bodySpec{
	{api.ContentYAML, reflect.TypeFor[api.Configuration](), true},
	{jsonType, reflect.TypeFor[api.Configuration](), true},
}

var configurationParameters = []parameter{
	queryParameter[bool]("prune", "delete what earlier configurations have declared, and this one does not list; needed to change the match of a link; default false"),
	queryParameter[bool]("force", "do so even if messages are lost, or a pruned channel has a consumer or has had a message in the last hour; default false"),
}

var planConfigurationDoc = operation{
	id: "planConfiguration", summary: "Compare a configuration with what is declared now", readOnly: true,
	description: "Without a body, this is the configuration that was applied last: so the plan shows what was changed by hand since. " +
		"Who may configure channels may plan changes of them and of their links, without prune.",
	bodies:    configurationBodies,
	query:     configurationParameters,
	responses: okResponses[api.Plan]("What POST /v1/config/apply would do. Nothing has changed."),
}

var applyConfigurationDoc = operation{
	id: "applyConfiguration", summary: "Apply a configuration atomically",
	description: "Without a body, this is the configuration that was applied last. A configuration with users or virtual hosts needs an administrator.",
	bodies:      configurationBodies,
	query:       configurationParameters,
	responses:   okResponses[api.Plan]("What was done."),
}

func (s *server) planConfiguration(c *call) error { return s.respondWithPlan(c, false) }

func (s *server) applyConfiguration(c *call) error { return s.respondWithPlan(c, true) }

func (s *server) respondWithPlan(c *call, apply bool) error {
	how := commands.ConfigureRequest{
		Reader: s.Queries, Actor: c.actor, Apply: apply, Prune: c.query.boolean("prune", false), Force: c.query.boolean("force", false),
	}
	if c.query.err != nil {
		return c.query.err
	}
	data, err := c.readBody(maxConfigurationBytes)
	if err != nil {
		return err
	}
	forbidden := s.Access.Check(c.identity, access.Administer, "")
	how.Users = forbidden == nil
	if len(data) > 0 || c.r.Header.Get("Content-Type") != "" { // only a request without a file reapplies the last one; an empty file does not
		if err := c.memoryAccount.Take(strict.YAMLCost(data)); err != nil {
			return err
		}
		file, err := ParseConfiguration(data)
		if err != nil {
			return err
		}
		if forbidden != nil && !how.Prune { // without pruning, an empty section of the file is a no-op and needs no right
			file = file.WithoutEmptySections()
		}
		if (file.Users != nil || len(file.VHosts) > 0) && forbidden != nil { // exports have an empty vhosts section, which is ignored
			return forbidden
		}
		how.File = &file
	}
	if err := s.authorizePlan(c, how); err != nil {
		return err
	}
	plan, _, err := s.Commands.Configure(c.ctx(), how)
	if err != nil {
		return err
	}
	plan.Changes = slices.DeleteFunc(plan.Changes, func(change api.Change) bool {
		return change.Action == api.ActionKeep && s.Access.Check(c.identity, access.Configure, change.Name) != nil
	})
	if s.Access.Check(c.identity, access.Operate, "") != nil {
		plan.PruneWarning = anonymousPruneWarning(plan.Changes)
	}
	if apply {
		s.refreshAccess(c)
	}
	return c.respond(http.StatusOK, plan)
}

// anonymousPruneWarning is for a limited user, who learns neither of other users nor of the changes that are hidden from them.
func anonymousPruneWarning(visible []api.Change) string {
	if !slices.ContainsFunc(visible, func(change api.Change) bool { return change.Action == api.ActionKeep }) {
		return ""
	}
	return api.Applied{}.PruneWarning()
}

// authorizePlan lets operators plan any configuration, and other users only the resources that they could declare directly.
func (s *server) authorizePlan(c *call, how commands.ConfigureRequest) error {
	operator := s.authorize(c, access.Operate, "")
	if operator == nil || how.Prune || how.File == nil || how.File.Points != nil || how.File.Relays != nil || how.File.Mirrors != nil || how.File.Schedules != nil || how.File.Users != nil {
		return operator
	}
	var channels []string
	for name, spec := range how.File.Channels {
		channels = append(channels, name)
		if to := spec.Policy.DeadLetterTo; to != nil && *to != "" {
			channels = append(channels, *to)
		}
		if spec.AMQP != nil && spec.AMQP.Fallback != "" {
			channels = append(channels, spec.AMQP.Fallback)
		}
	}
	for _, link := range how.File.Links {
		channels = append(channels, link.Source, link.Target)
	}
	return s.authorize(c, access.Configure, channels...)
}

// ApplyOnce applies a broker's configuration file at startup, unless the file was applied before. In that case it
// changes nothing, and the plan shows the drift. The second result is the configuration that has since superseded the
// file, if any. The file is applied again if that is the one at the position replaces.
func (h *Handler) ApplyOnce(
	ctx context.Context, actor string, file api.Configuration, replaces domain.Position,
) (plan api.Plan, instead *queries.Configuration, err error) {
	s := h.server
	s.startupFile.Store(&file)
	plan, later, err := s.Commands.Configure(ctx, commands.ConfigureRequest{
		Reader: s.Queries, Actor: actor, File: &file, Apply: true, Once: true, Users: true, Replaces: replaces,
	})
	if later != nil {
		instead = &queries.Configuration{Position: later.Applied.Position, At: later.Applied.At, Actor: later.Applied.Actor, Data: later.AppliedData}
	}
	return plan, instead, err
}

// appliedConfiguration describes the configuration that was applied last, and counts what differs from it. It returns nil if none
// was applied.
func (s *server) appliedConfiguration(ctx context.Context) (*api.Applied, error) {
	if applied, err := s.Queries.Configured(ctx); err != nil || !applied {
		return nil, err
	}
	stored, err := s.Queries.Declared(ctx)
	if err != nil {
		return nil, err
	}
	catalog := stored.Catalog()
	applied, err := commands.Drift(catalog)
	if file := s.startupFile.Load(); file != nil && applied != nil {
		var differences []api.Change
		differences, err = commands.NotInEffect(catalog, *file)
		applied.ReplacesStartupFile = len(differences) > 0
	}
	return applied, err
}
