package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/agnivade/levenshtein"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api"
	"leat/commands"
	"leat/migrations/pgserver"
)

// variablePrefix begins the names of all environment variables of leat.
const variablePrefix = "LEAT_"

// envVarAnnotation is the annotation for flags that an environment variable can set.
const envVarAnnotation = "environment variable"

// bindFlagsToEnv allows environment variables for the named flags, for example
// LEAT_DATABASE_URL for --database-url. They are read only when the command runs. So --help
// does not show a database URL, which has a password.
func bindFlagsToEnv(flags *pflag.FlagSet, names ...string) {
	for _, name := range names {
		flag := flags.Lookup(name)
		variableName := variablePrefix + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
		flag.Usage += " (" + variableName + ")"
		flag.Annotations = map[string][]string{envVarAnnotation: {variableName}}
	}
}

// readEnvironment sets the flags that the command line does not have. An empty variable
// does not count.
func readEnvironment(cmd *cobra.Command) (err error) {
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		if err != nil || flag.Changed || flag.Annotations[envVarAnnotation] == nil {
			return
		}
		name := flag.Annotations[envVarAnnotation][0]
		value := os.Getenv(name)
		if value == "" {
			return
		}
		bad := flag.Value.Set(value)
		if bad != nil {
			err = usageErrorf(cmd, "%s=%q: %w", name, value, bad)
		}
	})
	return err
}

// ignoreLibpqVariables removes libpq's variables from the environment, before a command starts an embedded PostgreSQL. They are meant
// for other servers, and some of them, such as PGSERVICE and PGOPTIONS, would keep leat from using its own.
func ignoreLibpqVariables() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "PG") {
			_ = os.Unsetenv(name) // it fails only for an invalid name
		}
	}
}

// unknownVariables lists the LEAT_ variables that leat does not use, each with the most
// similar known name. They may be typing errors. But they are not refused, because
// Kubernetes sets LEAT_PORT and others for a service with the name leat.
func unknownVariables(root *cobra.Command, environment []string) (unknown []string) {
	known := knownVariables(root)
	for _, entry := range environment {
		name, _, _ := strings.Cut(entry, "=")
		if !strings.HasPrefix(name, variablePrefix) || strings.HasPrefix(name, commands.MirrorVariable) || slices.Contains(known, name) {
			continue
		}
		near := slices.MinFunc(known, func(a, b string) int {
			return cmp.Compare(levenshtein.ComputeDistance(name, a), levenshtein.ComputeDistance(name, b))
		})
		unknown = append(unknown, fmt.Sprintf("%s (the nearest known name is %s)", name, near))
	}
	return unknown
}

// knownVariables returns the variables of all flags, the variable of package pgserver, the
// variables of credentials and of the test kits, and the variables that consume sets for its commands.
func knownVariables(root *cobra.Command) []string {
	known := []string{pgserver.BinEnv, tokenVariable, caFileVariable, clientCertVariable, clientKeyVariable, contextFileVariable, autoCauseVariable}
	known = append(known, testKitVariables...)
	for _, entry := range messageEnvironment(api.Delivery{}) {
		name, _, _ := strings.Cut(entry, "=")
		known = append(known, name)
	}
	var add func(cmd *cobra.Command)
	add = func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(flag *pflag.Flag) { known = append(known, flag.Annotations[envVarAnnotation]...) })
		cmd.PersistentFlags().VisitAll(func(flag *pflag.Flag) { known = append(known, flag.Annotations[envVarAnnotation]...) })
		for _, below := range cmd.Commands() {
			add(below)
		}
	}
	add(root)
	return known
}

// parsedFlag is a flag whose text is parsed when it is set. So an error names the flag, or the
// environment variable, that has the wrong value.
type parsedFlag[T any] struct {
	value *T
	text  string
	parse func(text string) (T, error)
}

// newParsedFlag returns a flag that converts its argument with parse and stores the result in *value. The text parameter is
// the flag's default.
func newParsedFlag[T any](value *T, text string, parse func(text string) (T, error)) *parsedFlag[T] {
	c := &parsedFlag[T]{value: value, parse: parse}
	if err := c.Set(text); err != nil {
		panic(err) // the default is always valid
	}
	return c
}

// String is the text of the value.
func (c *parsedFlag[T]) String() string { return c.text }

// Set parses a text.
func (c *parsedFlag[T]) Set(text string) error {
	value, err := c.parse(text)
	if err != nil {
		return err
	}
	*c.value = value
	c.text = text
	return nil
}

// Type is the name of the value in --help.
func (c *parsedFlag[T]) Type() string { return "string" }
