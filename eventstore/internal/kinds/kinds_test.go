package kinds

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/domain"
)

// ownLists has the lists of event kinds that only one source file uses, each with its meaning. If a second file needs
// such a list, make it a property in Table.
var ownLists = map[string]string{
	"catalog.snapshot log.advanced log.archived log.dropped log.restored log.sealed message.erased": "what a reader of the log looks up by kind",

	"message.dead_lettered message.routed": "what ties a kept message to events that retention drops",

	"log.archived log.sealed message.acked message.delivered message.published message.retried": "what a synthetic file of an archive claims to have",

	"catalog.snapshot channel.altered channel.declared channel.deleted":         "what an archive indexes as the settings of a channel",
	"catalog.snapshot channel.declared":                                         "where an archive learns of a channel",
	"catalog.snapshot channel.declared log.archived log.named":                  "what records the ID of the log",
	"broker.started broker.stopped views.rebuild_started":                       "what leaves a log unused",
	"catalog.snapshot channel.declared link.declared":                           "where the catalog has its highest IDs",
	"channel.altered channel.declared link.altered link.declared":               "what a revision of the topology is compared with",
	"channel.altered link.altered":                                              "the revisions that are compared with those",
	"mirror.declared schedule.declared user.altered vhost.declared":             "the other revisions that have a predecessor",
	"channel.declared stream.indexed":                                           "what begins the versions of a stream",
	"config.applied relay.advanced":                                             "what closes a transaction with subtransactions",
	"message.copied message.delivered":                                          "what an exchange never has",
	"message.erased message.routed":                                             "what can name messages of a deleted channel",
	"access.read republish.advanced republish.finished republish.resumed":       "what can refer to a deleted channel in its data",
	"message.dead_lettered message.recovered":                                   "what turns a message dead or alive in the statistics",
	"message.altered message.dead_lettered message.delivered message.recovered": "what the statistics follow between arrival and end",

	"mirror.declared mirror.deleted schedule.declared schedule.deleted user.altered user.created vhost.declared vhost.deleted": "their predecessors",

	"token.revoked user.altered user.created user.deleted user.logged_out vhost.declared vhost.deleted": "what a takeover repeats",
	"token.revoked user.altered user.deleted vhost.declared vhost.deleted":                              "what is archived at once for that",
	"token.created token.revoked user.altered user.deleted user.logged_in":                              "what shows that there were users, if a gap has taken their creation",
}

// Every list of event kinds that is hard-coded in the module's Go and SQL agrees with Table.
func TestLists(t *testing.T) {
	t.Parallel()
	texts, users := sources(t), map[string][]string{}
	assertComplete(t, texts)
	for file, text := range texts {
		for _, f := range check(text) {
			if _, own := ownLists[f.untied]; !own {
				t.Errorf("%s:%d: %s", file, f.line, f.text)
			} else if !slices.Contains(users[f.untied], file) {
				users[f.untied] = append(users[f.untied], file)
			}
		}
	}
	for list := range ownLists {
		assert.Len(t, users[list], 1, "exactly one file has to use this entry of ownLists: %s", list)
	}
}

func TestListsFindsFaults(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		`kind in ('message.copied', 'message.published')`:                                   "",
		`rare_log('{point.created,point.reset}')`:                                           "",
		`kind in ('message.acked', 'message.purged', 'message.redriven')`:                   "no property",
		`rare_log('{point.created,link.declared}')`:                                         "no property",
		`kind = 'message.acked' or e.kind = 'message.purged'`:                               "no property",
		`k == string(message.acked) || k == string(message.purged)`:                         "no property",
		"{message.acked: true,\n message.purged: true}":                                     "no property",
		`'{message.retried,message.lease_expired}' -- kinds: fails - message.dead_lettered`: "",
		`'{message.retried,message.lease_expired}' -- kinds: fails`:                         "lacks [message.dead_lettered]",
		"// kinds: leases\nmessage.delivered\nmessage.extended\n\nmessage.acked":            "",
		"// kinds: leases\nmessage.delivered\nmessage.extended\nmessage.acked":              "should not have [message.acked]",
		`message.acked -- kinds: message.acked`:                                             "begin with a property",
		`message.acked -- kinds: ends - message.eaten`:                                      `"message.eaten" is neither`,
	} {
		if found := check(text); want == "" {
			assert.Empty(t, found, text)
		} else if assert.Len(t, found, 1, text) {
			assert.Contains(t, found[0].text, want)
		}
	}
}

// assertComplete checks that Table covers every event kind constant, every statistics counter, and every message
// content column that a SQL statement writes.
func assertComplete(t *testing.T, texts map[string]string) {
	t.Helper()
	var all []string
	counters := map[string]string{}
	for _, r := range Table {
		all = append(all, string(r.Kind))
		if r.Counter != "" && r.Kind != "message.published" { // the statistics read publishes separately
			counters[string(r.Kind)] = strings.ReplaceAll(r.Counter, "_", "")
		}
	}
	assert.ElementsMatch(t, all, slices.Collect(maps.Values(constants(t))))

	counted := map[string]string{}
	for _, m := range regexp.MustCompile(`(message\.\w+): +count(\w+),`).FindAllStringSubmatch(texts["projections/async/statistics_fold.go"], -1) {
		counted[m[1]] = strings.ToLower(m[2])
	}
	assert.Equal(t, counters, counted)

	inserts := regexp.MustCompile(`insert into leat\.events \(([^)]*)\)([^;]*)`)
	for file, text := range texts {
		for _, m := range inserts.FindAllStringSubmatch(text, -1) {
			written := named(m[2])
			for _, column := range Of("message.published").Columns {
				holds := func(kind string) bool { return slices.Contains(Of(domain.Kind(kind)).Columns, column) }
				if strings.Contains(m[1], column) && !slices.ContainsFunc(written, holds) {
					t.Errorf("%s fills %s of %v, which the table does not list as personal data", file, column, written)
				}
			}
		}
	}
}

const root = "../../.."

// constants returns the kinds by their names in package eventstore.
func constants(t *testing.T) map[string]string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, "eventstore/kind.go"))
	require.NoError(t, err)
	kinds := map[string]string{}
	for _, m := range regexp.MustCompile(`(\w+) +domain\.Kind = "(.+?)"`).FindAllStringSubmatch(string(text), -1) {
		kinds[m[1]] = m[2]
	}
	return kinds
}

// sources returns the module's Go and SQL without tests. The constants for kinds are replaced by their values.
func sources(t *testing.T) map[string]string {
	t.Helper()
	texts, kinds := map[string]string{}, constants(t)
	qualified, bare := regexp.MustCompile(`eventstore\.\w+`), regexp.MustCompile(`[A-Z]\w+`)
	value := func(name string) string {
		if kind, ok := kinds[strings.TrimPrefix(name, "eventstore.")]; ok {
			return kind
		}
		return name
	}
	module := os.DirFS(root)
	require.NoError(t, fs.WalkDir(module, ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "bin", "data", "node_modules", ".mypy_cache", "_try", "testdata", "kinds"}, entry.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, ".sql"), strings.HasSuffix(file, "_test.go"),
			file == "migrations/00001_log.sql": // skipped, because TestKinds already checks this file's enum and leat.effects
			return nil
		}
		text, err := fs.ReadFile(module, file)
		if texts[file] = qualified.ReplaceAllStringFunc(string(text), value); filepath.Dir(file) == "eventstore" && file != "eventstore/kind.go" {
			texts[file] = bare.ReplaceAllStringFunc(texts[file], value)
		}
		return err
	}))
	return texts
}

type finding struct {
	line   int
	text   string
	untied string // the event kinds of a hard-coded list that matches no property in Table
}

var (
	comment = regexp.MustCompile(`(?:--|//).*`)
	marker  = regexp.MustCompile(`^(.*)(?:--|//) kinds: (.*)`)
	dotted  = regexp.MustCompile(`\b[a-z]+\.[a-z_]+\b`)
	// joint matches the source text between two event kinds in a list, a set, or a chain of comparisons.
	joint = regexp.MustCompile(`^['")]*(?:::leat\.event_kind|: +\w+)?\s*` +
		`(?:,|(?:\|\||or)\s+\w[\w.()]* ==?|(?:&&|and)\s+\w[\w.()]* (?:!=|<>))\s*(?:string\(|['"])?$`)
)

// check compares the lists of event kinds in a source text with Table.
func check(text string) (found []finding) {
	lines := strings.Split(text, "\n")
	code := strings.Split(comment.ReplaceAllString(text, ""), "\n")
	unmarked := slices.Clone(code)
	for i, line := range lines {
		if !strings.Contains(line, " kinds: ") {
			continue
		}
		if m := marker.FindStringSubmatch(line); m != nil {
			end := i + 1
			for strings.TrimSpace(m[1]) == "" && end < len(lines) && lines[end] != "" {
				end++
			}
			if err := compare(named(strings.Join(code[i:end], "\n")), m[2]); err != nil {
				found = append(found, finding{line: i + 1, text: err.Error()})
			}
			clear(unmarked[i:end])
		}
	}
	for _, l := range lists(strings.Join(unmarked, "\n")) {
		if !ofOneSubject(l.kinds) && !isProperty(l.kinds) {
			found = append(found, finding{l.line, fmt.Sprintf("%v is no property: tie it to the table with a comment "+
				`"kinds: PROPERTY + KIND - KIND" (see package kinds), or give its meaning in ownLists`, l.kinds), strings.Join(l.kinds, " ")})
		}
	}
	return found
}

// compare checks a list of event kinds against its annotation, such as "settles - message.dead_lettered".
func compare(kinds []string, terms string) error {
	want, sign := map[string]bool{}, "+"
	for i, term := range strings.Fields(terms) {
		members := with(term)
		switch {
		case i%2 == 1 && (term == "+" || term == "-"):
			sign = term
		case members == nil && i == 0:
			return fmt.Errorf("the comment has to begin with a property, not %q", term)
		case members == nil && !isKind(term):
			return fmt.Errorf("%q is neither a property nor a kind", term)
		case members == nil:
			members = []string{term}
		}
		for _, kind := range members {
			want[kind] = sign == "+"
		}
	}
	extra := slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return want[kind] })
	missing := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(kind string) bool { return !want[kind] || slices.Contains(kinds, kind) })
	if len(missing)+len(extra) > 0 {
		return fmt.Errorf("the code for %q lacks %v, and should not have %v", terms, missing, extra)
	}
	return nil
}

type list struct {
	line  int
	kinds []string // the list's event kinds, sorted
}

// lists returns each sequence of two or more adjacent event kinds in source code.
func lists(code string) (all []list) {
	end := -1
	for _, at := range dotted.FindAllStringIndex(code, -1) {
		kind := code[at[0]:at[1]]
		if !isKind(kind) {
			continue
		}
		if end < 0 || !joint.MatchString(code[end:at[0]]) {
			all = append(all, list{line: strings.Count(code[:at[0]], "\n") + 1})
		}
		last := &all[len(all)-1]
		last.kinds, end = sorted(append(last.kinds, kind)), at[1]
	}
	return slices.DeleteFunc(all, func(l list) bool { return len(l.kinds) < 2 })
}

func isKind(name string) bool { return Of(domain.Kind(name)).Kind != "" }

func sorted(kinds []string) []string { return slices.Compact(slices.Sorted(slices.Values(kinds))) }

// named returns the kinds that code mentions.
func named(code string) []string {
	return sorted(slices.DeleteFunc(dotted.FindAllString(code, -1), func(name string) bool { return !isKind(name) }))
}

// with returns the kinds that have a property.
func with(property string) (kinds []string) {
	for _, r := range Table {
		if r.Properties()[property] {
			kinds = append(kinds, string(r.Kind))
		}
	}
	return sorted(kinds)
}

func isProperty(kinds []string) bool {
	for property := range (Row{}).Properties() {
		if slices.Equal(kinds, with(property)) {
			return true
		}
	}
	return false
}

// ofOneSubject reports whether sorted kinds all concern one subject, such as points. Messages do not count as a
// subject, because every package deals with them.
func ofOneSubject(kinds []string) bool {
	subject, _, _ := strings.Cut(kinds[0], ".")
	return subject != "message" && strings.HasPrefix(kinds[len(kinds)-1], subject+".")
}
