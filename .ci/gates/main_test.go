package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// module holds the source of the test packages m/a, m/b and m/internal/c. m/a imports both others, and m/b imports
// m/internal/c.
type module struct{ a, b, c string }

const (
	broker   = "type Broker struct{ Name string }; func (*Broker) Poll(n int) {}; "
	newFunc  = "func New() *Broker { return nil }; "
	delegate = "func New() *Broker { return c.New() }; "
)

func TestMovesAndAliases(t *testing.T) {
	t.Parallel()
	declared := module{a: broker + newFunc}
	aliased := module{a: "type Broker = c.Broker; " + delegate, c: broker + newFunc}
	shared := module{a: "type Broker = c.Broker", b: "type Broker = c.Broker", c: broker}
	embedded := module{a: "type Broker struct{ inner }; type inner = c.Broker; " + newFunc, c: broker}
	const noPoll = "type Broker struct{ Name string }; "
	filter := func(field string) module {
		return module{a: "type Filter struct{ Kinds []string; Next *Filter; " + field + " }", c: "type Hooks struct{ Done chan int }"}
	}

	for name, test := range map[string]struct {
		before, after module
		want          string // expected substring of the report; empty if the change is compatible
	}{
		"moved behind an alias":     {declared, aliased, ""},
		"moved back from an alias":  {aliased, declared, ""},
		"moved to a public package": {declared, module{a: "type Broker = b.Broker; var New = b.New", b: broker + newFunc}, ""},
		"renamed behind an alias":   {aliased, module{a: "type Broker = c.Engine; " + newFunc, c: strings.ReplaceAll(broker, "Broker", "Engine")}, ""},
		"two types became one":      {module{a: broker, b: broker}, shared, ""},
		"promoted became declared":  {embedded, declared, ""},
		"internal name removed":     {module{a: broker, c: broker}, module{a: broker}, ""},

		"new function field":       {filter(""), filter("On func()"), "a.Filter: no longer encodable"},
		"new nested channel":       {filter(""), filter("Hooks c.Hooks"), "a.Filter: no longer encodable"},
		"new map with struct keys": {filter(""), filter("Seen map[struct{}]int"), "a.Filter: no longer encodable"},
		"fields that JSON ignores": {filter(""), filter("on func(); On func() `json:\"-\"`"), ""},
		"never encodable":          {filter("On func()"), filter("On, Off func()"), ""},

		"moved without an alias":        {declared, module{b: broker + newFunc}, "a.Broker: removed"},
		"method lost in a move":         {declared, module{a: aliased.a, c: noPoll + newFunc}, "Poll: removed"},
		"method lost behind an alias":   {aliased, module{a: aliased.a, c: noPoll + newFunc}, "Poll: removed"},
		"promoted method lost":          {embedded, module{a: noPoll + newFunc}, "Poll, method set of"},
		"field changed behind an alias": {aliased, module{a: aliased.a, c: strings.Replace(aliased.c, "string", "int", 1)}, "Name: changed"},
		"one type became two":           {shared, module{a: broker, b: broker}, "b.Broker: changed"},
		"result is another type":        {declared, module{a: broker + "func New() *c.Broker { return nil }", c: broker}, "a.New: changed"},
		"interface grew behind an alias": {
			module{a: "type Log = c.Log", c: "type Log interface{ Read() }"},
			module{a: "type Log interface{ Read(); Close() }"},
			"Close: added",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var report strings.Builder
			if err := compare(&report, test.before.stored(t), test.after.stored(t)); err != nil {
				t.Fatal(err)
			}
			if got := report.String(); !strings.Contains(got, test.want) || test.want == "" && got != "" {
				t.Errorf("the report is %q, want %q", got, test.want)
			}
		})
	}
}

// stored returns a file with the module's API.
func (m module) stored(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	write(t, filepath.Join(dir, "go.mod"), "module m\n\ngo 1.26\n")
	write(t, filepath.Join(dir, "a/a.go"), `package a; import ("m/b"; "m/internal/c"); const _ = b.Used + c.Used; `+m.a)
	write(t, filepath.Join(dir, "b/b.go"), `package b; import "m/internal/c"; const Used = c.Used; `+m.b)
	write(t, filepath.Join(dir, "internal/c/c.go"), "package c; const Used = 0; "+m.c)
	var api bytes.Buffer
	if err := store(&api, dir); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "api")
	write(t, file, api.String())
	return file
}

func write(t *testing.T, file, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(file), 0o750); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}
