package repocheck

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// arrows maps each folder of the module to the folders that it may import. The test lives in cmd, where they all come
// together.
var arrows = map[string][]string{
	"eventstore":  {},
	"migrations":  {},
	"projections": {"eventstore"},
	"commands":    {"eventstore", "projections"},
	"queries":     {"eventstore"},
	"replication": {"eventstore"},
	"api":         {"commands", "queries", "eventstore", "projections", "replication"},
	"api/server":  {"api", "commands", "eventstore", "migrations", "projections", "queries", "replication"},
	"cmd":         {"api", "api/server", "commands", "eventstore", "migrations", "projections", "queries", "replication"},
}

// queryLayers lists the packages in queries/internal from the bottom up. Each may import only those before it.
var queryLayers = []string{"stmt", "request", "record", "history", "forwarding", "trace", "search", "reconcile", "revisions", "align"}

// leaves are packages that know nothing of the domain, so that every folder may import them.
var leaves = []string{"eventstore/supervise", "eventstore/pgsession", "eventstore/safefile", "migrations/testenv"}

// homes restricts third-party packages to certain parts of this module, by prefix. The parts are named by folder,
// independent of the module's name.
var homes = map[string][]string{
	"github.com/gin-gonic/":                  {"api/http"},
	"github.com/danielgtaylor/huma/":         {"api/http"},
	"net/http":                               {"api", "cmd", "eventstore/archive/internal/storage"},
	"go.opentelemetry.io/":                   {"api/server", "commands"},
	"github.com/prometheus/":                 {"api/http", "api/server", "commands"},
	"github.com/jackc/pglogrepl":             {"replication"},
	"github.com/coder/websocket":             {"api/ws", "api/client"},
	"github.com/coreos/go-oidc":              {"api/access"},
	"github.com/nats-io/":                    {"replication/mirrors"},
	"github.com/twmb/":                       {"replication/mirrors"},
	"github.com/twmb/franz-go/pkg/kfake":     {},
	"github.com/ThreeDotsLabs/":              {"projections", "api/pubsub", "api/client/internal/driver"},
	"github.com/DataDog/sketches-go":         {"projections", "queries", "cmd"},
	"github.com/spf13/":                      {"cmd"},
	"github.com/lmittmann/tint":              {"cmd"},
	"github.com/schollz/progressbar/":        {"cmd"},
	"go.yaml.in/yaml/":                       {"api/internal/strict", "cmd"},
	"github.com/parquet-go/":                 {"eventstore/archive/internal/codec"},
	"github.com/minio/":                      {"eventstore/archive/internal/storage"},
	"golang.org/x/term":                      {"cmd"},
	"github.com/stretchr/":                   {"migrations/dbtest", "api/internal/servertest", "cmd/leat/internal/clitest"},
	"go.uber.org/goleak":                     {"migrations/dbtest", "api/internal/exampletest"},
	"github.com/rabbitmq/":                   {},
	"pgregory.net/rapid":                     {},
	"github.com/santhosh-tekuri/jsonschema/": {},
	"testing":                                {"migrations/dbtest", "api/internal/servertest", "migrations/fuzztest", "migrations/testenv", "cmd/leat/internal/clitest", "api/client/leattest", "api/internal/exampletest"},
}

// goPackage is what go list says of a package.
type goPackage struct {
	ImportPath string
	Imports    []string // excludes the imports of tests
	Module     struct{ Path string }
}

func TestDependencies(t *testing.T) {
	t.Parallel()
	for _, p := range listPackages(t) {
		ours := p.Module.Path + "/"
		path := strings.TrimPrefix(p.ImportPath, ours)
		from := folder(path)
		require.Contains(t, arrows, from, "%s: the folders at the top are fixed", path)
		for _, imported := range p.Imports {
			if below, ok := strings.CutPrefix(imported, ours); ok && !slices.Contains(leaves, below) {
				to := folder(below)
				require.True(t, from == to || slices.Contains(arrows[from], to), "%s must not import %s", path, imported)
			}
			if layer, ok := strings.CutPrefix(path, "queries/internal/"); ok && within(imported, ours+"queries") {
				require.Contains(t, queryLayers, layer)
				below := queryLayers[:slices.Index(queryLayers, layer)]
				require.Contains(t, below, strings.TrimPrefix(imported, ours+"queries/internal/"), "%s must not import %s", path, imported)
			}
			for prefix, home := range homes {
				if within(imported, prefix) {
					require.True(t, slices.ContainsFunc(home, func(h string) bool { return within(path, h) }),
						"%s must not import %s", path, imported)
				}
			}
		}
	}
}

func listPackages(t *testing.T) (list []goPackage) {
	t.Helper()
	list = []goPackage{}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "go", "list", "-json=ImportPath,Imports,Module", "./...")
	cmd.Dir = "../../../.."
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, stderr.String())
	decoder := json.NewDecoder(bytes.NewReader(out))
	for {
		var p goPackage
		err := decoder.Decode(&p)
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		list = append(list, p)
	}
	require.Greater(t, len(list), len(arrows))
	return list
}

// folder returns the part of a package path to which the layering rules apply.
func folder(path string) string {
	if path == "api/server" {
		return path // api/server is a layer of its own, because it wires the other folders together
	}
	if path == "api/internal/servertest" {
		return "api/server"
	}
	top, _, _ := strings.Cut(path, "/")
	return top
}

// within says whether path is prefix or below it.
func within(path, prefix string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(prefix, "/")+"/")
}
