package repocheck

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A program that only calls a broker, or is tested with one, links none of the server's dependencies.
func TestClientIsLight(t *testing.T) {
	t.Parallel()
	module := modulePath(t)
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", module+"/api/client", module+"/api/client/leattest").Output()
	require.NoError(t, err)
	modules := strings.Fields(string(out))
	require.Contains(t, modules, module)
	require.Subset(t, []string{
		module, "github.com/coder/websocket", "golang.org/x/sync", "golang.org/x/text",
		"golang.org/x/mod", // the client needs this module to verify proofs
	}, modules)
}

// The Watermill adapter is a client too: it links the domain's types, and nothing of the broker.
func TestAdapterIsLight(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", modulePath(t)+"/api/pubsub").Output()
	require.NoError(t, err)
	packages := strings.Fields(string(out))
	require.Contains(t, packages, modulePath(t)+"/eventstore/domain")
	require.NotContains(t, packages, modulePath(t)+"/eventstore", "every part of the broker imports it")
}

var (
	usesDatabase = regexp.MustCompile(`\b(?:select|from|join|into|update) leat(?:_core)?\.\w+|\bpgx\.(?:Tx|Begin)|\.Together\(`)
	writesState  = regexp.MustCompile(`\b(?:insert into|update|delete from) leat\.\w+|leat_core\.(?:append|record_catalog)\(`)
)

// Transports and the CLI call commands and queries: they have no SQL and no transactions. Queries write nothing.
func TestDependenciesOfRoles(t *testing.T) {
	t.Parallel()
	for file, text := range readSources(t) {
		switch {
		case within(file, "api/server"), within(file, "api/pubsub"): // exempt: api/server assembles a broker, and api/pubsub is an SQL client
		case within(file, "api/client/inbox"), within(file, "api/client/pgtx"), within(file, "api/client/projection"), within(file, "api/client/internal/driver"), within(file, "api/internal/apptx"): // exempt: these client packages use the application's own database
		case within(file, outboxPackage): // exempt: so does the forwarder of an outbox
		case within(file, "api"), within(file, "cmd"):
			assert.Empty(t, usesDatabase.FindString(text), "%s must leave the database to commands and queries", file)
		case within(file, "queries"):
			assert.Empty(t, writesState.FindString(text), "%s must not write", file)
		}
	}
}
