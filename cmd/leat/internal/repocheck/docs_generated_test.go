package repocheck

import (
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/cli"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
)

var update = flag.Bool("update", false, "write the generated parts of docs anew")

// generated is a part of a page that is made from the code.
var generated = regexp.MustCompile(`(?s)(<!-- generated: (\w+) -->\n)(.*?)(<!-- /generated -->)`)

// generators maps the name of each generated section of the documentation to the function that produces it.
var generators = map[string]func(t *testing.T) string{
	"commands": commandRows,
	"settings": settingRows,
	"policy":   policyRows,
	"routes":   routeRows,
	"problems": problemRows,
	"closes":   closeRows,
	"events":   eventRows,
	"states":   stateRows,
	"metrics":  metricRows,
}

// The parts of the documentation that are made from the code are up to date. To regenerate them: go test
// ./cmd/leat/internal/repocheck -run TestDocsGenerated -update.
func TestDocsGenerated(t *testing.T) {
	t.Parallel()
	pages, err := filepath.Glob("../../../../docs/*/*.md")
	require.NoError(t, err)
	seen := map[string]bool{}
	for _, page := range pages {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		fresh := generated.ReplaceAllStringFunc(string(text), func(part string) string {
			m := generated.FindStringSubmatch(part)
			require.Contains(t, generators, m[2], page)
			seen[m[2]] = true
			return m[1] + "\n" + generators[m[2]](t) + "\n" + m[4]
		})
		if *update {
			text = []byte(fresh)
			require.NoError(t, os.WriteFile(page, text, 0o644))
		}
		require.Equal(t, fresh, string(text), "%s: write it anew with -update", page)
	}
	require.Len(t, seen, len(generators))
}

// tableOf writes a table in Markdown.
func tableOf(header []string, rows [][]string) string {
	var b strings.Builder
	line := func(cells []string) {
		escaped := make([]string, len(cells))
		for i, cell := range cells {
			escaped[i] = strings.ReplaceAll(cell, "|", `\|`)
		}
		fmt.Fprintf(&b, "| %s |\n", strings.Join(escaped, " | "))
	}
	line(header)
	b.WriteString(strings.Repeat("|---", len(header)) + "|\n")
	for _, row := range rows {
		line(row)
	}
	return b.String()
}

func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + text + "`"
}

// commandRows lists the commands with their own flags.
func commandRows(*testing.T) string {
	var rows [][]string
	var add func(cmd *cobra.Command)
	add = func(cmd *cobra.Command) {
		if cmd.IsAdditionalHelpTopicCommand() {
			return
		}
		for _, below := range cmd.Commands() {
			add(below)
		}
		if cmd.HasSubCommands() && !cmd.LocalNonPersistentFlags().HasFlags() {
			return
		}
		var flags []string
		cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) { flags = append(flags, code("--"+f.Name)) })
		if cmd.Name() == "serve" {
			flags = []string{"see [settings](settings.md)"}
		}
		usage := strings.TrimSuffix(cmd.UseLine(), " [flags]")
		rows = append(rows, []string{code(usage), cmd.Short, strings.Join(flags, " ")})
	}
	add(cli.Root())
	return tableOf([]string{"Command", "Description", "Flags"}, rows)
}

// namedVariable is the end of the help text of a flag that an environment variable can set.
var namedVariable = regexp.MustCompile(` \((LEAT_\w+)\)$`)

// settingRows lists the flags of leat serve.
func settingRows(t *testing.T) string {
	t.Helper()
	serve, _, err := cli.Root().Find([]string{"serve"})
	require.NoError(t, err)
	var rows [][]string
	serve.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		about, variable := f.Usage, ""
		if m := namedVariable.FindStringSubmatch(about); m != nil {
			about, variable = strings.TrimSuffix(about, m[0]), m[1]
		}
		rows = append(rows, []string{code("--" + f.Name), code(variable), code(f.DefValue), about})
	})
	return tableOf([]string{"Flag", "Variable", "Default", "Description"}, rows)
}

// policyRows lists the fields of a channel's policy, as the HTTP API names them.
func policyRows(*testing.T) string {
	var rows [][]string
	var add func(of reflect.Type, within string)
	add = func(of reflect.Type, within string) {
		for field := range of.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if field.Type.Kind() == reflect.Struct {
				add(field.Type, within+name+".")
				continue
			}
			rows = append(rows, []string{code(within + name), field.Tag.Get("doc")})
		}
	}
	add(reflect.TypeFor[api.PolicyPatch](), "")
	return tableOf([]string{"Field", "Description"}, rows)
}

// routeRows lists the routes of the HTTP API, from its own description.
func routeRows(t *testing.T) string {
	t.Helper()
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database)
	var document struct {
		Paths map[string]map[string]struct{ Summary string }
	}
	require.NoError(t, json.Unmarshal(broker.Get("/openapi.json"), &document))
	var rows [][]string
	for path, methods := range document.Paths {
		for method, operation := range methods {
			rows = append(rows, []string{code(strings.ToUpper(method) + " " + path), operation.Summary})
		}
	}
	path := func(row []string) string { return strings.Trim(strings.SplitN(row[0], " ", 2)[1], "`") }
	slices.SortFunc(rows, func(a, b []string) int { return cmp.Or(cmp.Compare(path(a), path(b)), cmp.Compare(a[0], b[0])) })
	return tableOf([]string{"Route", "Description"}, rows)
}

// problemRows lists the error codes.
func problemRows(t *testing.T) string {
	t.Helper()
	field, found := reflect.TypeFor[api.FailedReceipt]().FieldByName("Code")
	require.True(t, found)
	receiptCodes := strings.Split(field.Tag.Get("enum"), ",")
	var rows [][]string
	for c, status := range api.Codes() {
		meaning := status.Title
		if slices.Contains(receiptCodes, string(c)) {
			meaning += ". An ack, nack, release or extension gets **200** instead, with this code in `failed`"
		}
		rows = append(rows, []string{fmt.Sprint(status.Status), code(string(c)), meaning})
	}
	slices.SortFunc(rows, slices.Compare)
	return tableOf([]string{"Status", "Code", "Meaning"}, rows)
}

// stateRows lists the SQLSTATEs that map to an error code.
func stateRows(*testing.T) string {
	var rows [][]string
	for n := range 1000 {
		state := fmt.Sprintf("LE%03d", n)
		if e, ok := errors.AsType[*domain.Error](eventstore.FromPg(&pgconn.PgError{Code: state})); ok && e.Code != domain.Internal {
			rows = append(rows, []string{code(state), code(string(e.Code)), api.Codes()[e.Code].Title})
		}
	}
	return tableOf([]string{"SQLSTATE", "API code", "Meaning"}, rows)
}

// closeRows lists the codes with which the broker closes WebSockets.
func closeRows(*testing.T) string {
	var rows [][]string
	for _, c := range api.CloseCodes() {
		rows = append(rows, []string{fmt.Sprint(c.Code), c.Meaning})
	}
	return tableOf([]string{"Code", "Meaning"}, rows)
}

// eventRows lists the kinds of events: what kind.go says of each, and what leat.effects
// says that it does to messages.
func eventRows(t *testing.T) string {
	t.Helper()
	pool := dbtest.New(t)
	effects := map[string][]string{}
	rows, err := pool.Query(t.Context(), `
		select e.kind::text,
		       coalesce((array['ready', 'delayed', 'in flight', 'dead'])[e.state + 1], 'gone'),
		       case when e.attempts is null then 'back to 0' when e.attempts = 0 then '' else to_char(e.attempts, 'SGFM9') end
		from leat.effects e`)
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var kind, state, attempts string
		require.NoError(t, rows.Scan(&kind, &state, &attempts))
		effects[kind] = []string{state, attempts}
	}
	require.NoError(t, rows.Err())

	file, err := parser.ParseFile(token.NewFileSet(), "../../../../eventstore/kind.go", nil, parser.ParseComments)
	require.NoError(t, err)
	var list [][]string
	ast.Inspect(file, func(node ast.Node) bool {
		value, ok := node.(*ast.ValueSpec)
		if !ok || len(value.Values) != 1 {
			return true
		}
		literal, ok := value.Values[0].(*ast.BasicLit)
		if !ok {
			return true
		}
		kind := strings.Trim(literal.Value, `"`)
		effect := effects[kind]
		if effect == nil {
			effect = []string{"", ""}
		}
		list = append(list, append([]string{code(kind), strings.TrimSpace(value.Comment.Text())}, effect...))
		return true
	})
	return tableOf([]string{"Kind", "Meaning", "New state", "Attempts"}, list)
}
