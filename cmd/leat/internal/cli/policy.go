package cli

import (
	"cmp"
	"reflect"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api"
	"leat/eventstore/spec"
)

// addPolicyFlags adds a flag for each field of a policy. patch returns the fields that the command line sets.
func addPolicyFlags(cmd *cobra.Command) (patch func() api.PolicyPatch) {
	var all api.PolicyPatch
	for _, field := range spec.PolicyFields() {
		target := reflect.ValueOf(&all).Elem().FieldByIndex(field.Index)
		target.Set(reflect.New(target.Type().Elem()))
		addPolicyFlag(cmd.Flags(), field, target.Interface())
	}
	return func() api.PolicyPatch {
		set := all
		for _, field := range spec.PolicyFields() {
			if !cmd.Flags().Changed(field.Flag) {
				reflect.ValueOf(&set).Elem().FieldByIndex(field.Index).SetZero()
			}
		}
		return set
	}
}

func addPolicyFlag(flags *pflag.FlagSet, field spec.PolicyField, target any) {
	usage := field.Doc
	if len(field.For) == 1 {
		usage = field.For[0] + ": " + usage
	}
	switch p := target.(type) {
	case *api.Duration:
		flags.DurationVar((*time.Duration)(p), field.Flag, 0, usage)
	case *int:
		flags.IntVar(p, field.Flag, 0, usage)
	case *int64:
		flags.Int64Var(p, field.Flag, 0, usage)
	case *float64:
		flags.Float64Var(p, field.Flag, 0, usage)
	case *bool:
		flags.BoolVar(p, field.Flag, false, usage)
	case *string:
		flags.StringVar(p, field.Flag, "", usage)
	case *[]string:
		if field.Rule == "classes" { // error classes may contain commas
			flags.StringArrayVar(p, field.Flag, nil, usage+" (repeatable)")
		} else {
			flags.StringSliceVar(p, field.Flag, nil, strings.Replace(usage, "none:", `"":`, 1)+" (comma-separated)")
		}
		return
	}
	flags.Lookup(field.Flag).DefValue = strings.Trim(field.Default, `"`)
}

const noLimit = "no limit"

// policyFieldLabels overrides how a table shows a field, by flag: its label, and the text for its zero value.
var policyFieldLabels = map[string]struct{ label, zero string }{
	"producers":             {"", "everybody"},
	"publish-rate":          {"", noLimit},
	"delete-after":          {"deleted after", "never"},
	"max-deliveries":        {"", noLimit},
	"non-retryable":         {"non-retryable", emptyCell},
	"dead-letter-expired":   {"dead-letter expired", ""},
	"message-ttl":           {"", emptyCell},
	"dead-letter-to":        {"dead-letter to", emptyCell},
	"dead-letter-key":       {"dead-letter key", "that of the message"},
	"dead-letter-keep":      {"dead letters stay", ""},
	"dead-letter-retention": {"dead letters kept", "forever"},
	"circuit-cool-down":     {"circuit cool-down", "never"},
	"limit-messages":        {"limit of messages", noLimit},
	"limit-bytes":           {"limit of bytes", noLimit},
	"limit-overflow":        {"overflow", ""},
	"delivery-rate":         {"", noLimit},
	"key-concurrency":       {"", noLimit},
	"retention-age":         {"kept for", "ever"},
	"retention-bytes":       {"kept bytes", "all"},
	"retention-messages":    {"kept messages", "all"},
}

// policyTable shows the fields that a channel has.
func policyTable(t *table, p *api.Policy) {
	patch := reflect.ValueOf(p.Patch())
	for _, field := range spec.PolicyFields() {
		v := patch.FieldByIndex(field.Index).Elem()
		wording := policyFieldLabels[field.Flag]
		if !v.IsValid() || field.Topic == "" {
			continue
		}
		value := v.Interface()
		if list, ok := value.([]string); ok {
			value = strings.Join(list, ", ")
		}
		if wording.zero != "" && reflect.ValueOf(value).IsZero() {
			value = wording.zero
		} else if text, ok := value.(string); ok {
			value = terminalSafe(text)
		}
		t.row(cmp.Or(wording.label, strings.ReplaceAll(field.Flag, "-", " ")), value)
	}
}

// flagIfSet returns the value of a flag, or nil if the command line does not have the flag.
func flagIfSet[T any](cmd *cobra.Command, name string, value *T) *T {
	if !cmd.Flags().Changed(name) {
		return nil
	}
	return value
}
